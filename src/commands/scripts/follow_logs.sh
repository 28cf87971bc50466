# Follows logs until its standard input is closed. $1 is the number of old lines to print first. A name and a
# directory follow for each node.
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
lines=$1; shift
follow() {
  unit=dkcd@$1.service
  {
    if [ -e "/etc/systemd/system/$unit" ]; then
      # The login user may be unable to read the journal of another user's service.
      if [ -n "$(journalctl -q -n 1 -o cat -u "$unit" 2>/dev/null)" ]; then as=; else as=as_root; fi
      $as journalctl -q -f -n "$lines" -o cat -u "$unit"
    elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$unit" ]; then
      journalctl -q -f -n "$lines" -o cat --user-unit "$unit"
    else
      tail -n "$lines" -F "$2/log/dkcd.log"
    fi
  } 2>/dev/null | while IFS= read -r line; do printf '%s\t%s\n' "$1" "$line"; done
}
while [ $# -gt 1 ]; do follow "$1" "$2" & shift 2; done
cat >/dev/null
trap '' TERM
kill 0
