# Creates a directory for backups. It follows check_directory.sh, and has the same arguments. A system user shares the
# directory with the login user, as runtime/archive/src/store/shared.rs explains.
# shellcheck disable=SC2154 # check_directory.sh sets $dir.
# shellcheck disable=SC2016 # Root's shell expands the arguments.
set -eu
make_as_root() { as_root sh -c 'umask 022; mkdir -p "$1"' dkc "$dir"; }
if [ "$1" = - ]; then
  umask 077
  if ! mkdir -p "$dir"; then
    make_as_root
    as_root chown "$(id -u):$(id -g)" "$dir"
    chmod 700 "$dir"
  fi
  [ -w "$dir" ] || refuse "the login user may not write there"
else
  make_as_root
  as_root setpriv --reuid "$1" --regid "$(id -g "$1")" --clear-groups test -x "${dir%/*}/" ||
    refuse "the node's user $1 may not pass through the directories that lead to it"
  as_root chown "$1:$(id -g)" "$dir"
  as_root chmod 770 "$dir"
  [ -f "$dir/.dkc-shared" ] || as_root sh -c 'set -C; umask 222; echo "$2" > "$1/.dkc-shared"' dkc "$dir" "$4"
fi
[ -e "$dir/.dkc-place" ] || (set -C; : > "$dir/.dkc-place")
sync -f "$dir" 2>/dev/null || sync
