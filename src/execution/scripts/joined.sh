# Finds the slave with identity $1 and name $2 in any directory. Prints its pid, service manager and directory.
# shellcheck disable=SC2013 # Paths in /proc contain no spaces.
for file in $(grep -l -a -e '--dir' /proc/[0-9]*/cmdline 2>/dev/null); do
  process=${file%/cmdline}
  words=$({ tr '\0' '\n' < "$file"; } 2>/dev/null) || continue
  printf '%s\n' "$words" | grep -v -x daemon | sed -n 2p | grep -q -x -e run -e slave || continue
  dir=$(printf '%s\n' "$words" | sed -n -e '/^--dir$/{n;p;}' -e 's/^--dir=//p')
  case $dir in '') continue;; /*) ;; *) dir=$(readlink "$process/cwd")/$dir;; esac
  keeper=none
  [ ! -x "$dir/dkcd" ] || keeper=supervise
  if crontab -l 2>/dev/null | grep -q -F -e "$dir/dkcd"; then keeper=cron; fi
  in_container "$process" || case $(cat "$process/cgroup" 2>/dev/null) in
    *user@*"/dkcd@$2.service"*) keeper=user;;
    *"/dkcd@$2.service"*) keeper=system;;
  esac
  # The directory of a system unit may be unreadable for this user.
  if [ -r "$dir/.dkc-node" ]; then [ "$(cat "$dir/.dkc-node")" = "$1" ]; else [ $keeper = system ]; fi || continue
  printf '%s %s %s' "${process#/proc/}" $keeper "$dir"
  break
done
true
