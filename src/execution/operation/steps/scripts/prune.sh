# Removes the unused programs below the root directory $1, except for the newest $2.
#
# If a node directory or a dkc process cannot be inspected, it could be using any program, so nothing is
# removed. Processes of a cluster's system user are inspected as root. Such a user exists only if the login
# user can become root.
# shellcheck disable=SC2012 # Only ls prints owners and sorts by time on every host, and dkc chose these names.
set -eu
for node in "$1"/*/; do
  case $node in */lost+found/) continue;; esac
  [ -r "$node" ] && [ -x "$node" ] || exit 0
done
running=$(for comm in /proc/[0-9]*/comm; do
  { read -r name < "$comm"; } 2>/dev/null || continue
  case $name in dkc|dkcd) ;; *) continue;; esac
  process=${comm%/comm}
  readlink "$process/exe" 2>/dev/null && continue
  # A process that has exited has no command line, even if it is still a zombie.
  [ -n "$(head -c 1 "$process/cmdline" 2>/dev/null)" ] || continue
  case $(ls -ld "$process" 2>/dev/null | awk '{print $3}') in
    dkc-*) as_root readlink "$process/exe" 2>/dev/null || echo //;;
    *) echo //;;
  esac
done)
case $running in *//*) exit 0;; esac
used=" $(for link in "$1"/*/dkcd "$1"/*/dkcd.before; do
  to=$(readlink "$link" 2>/dev/null) || continue
  to=${to%/dkc}
  printf '%s ' "${to##*/}"
done; printf '%s\n' "$running" | while read -r to; do
  to=${to%/dkc*}
  printf '%s ' "${to##*/}"
done)"
left=$2
ls -t "$1/bin" | while read -r program; do
  case $used in *" $program "*) continue;; esac
  left=$((left - 1))
  [ "$left" -ge 0 ] || rm -rf "${1:?}/bin/${program:?}"
done
sync -f "$1" 2>/dev/null || sync
