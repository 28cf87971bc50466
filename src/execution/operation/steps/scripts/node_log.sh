# Prints the location of a node's log, followed by its last lines. Arguments: node directory, unit name and
# line count. It avoids `journalctl --user`, which reads only the per-user journal that not every host keeps.
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
if [ -e "/etc/systemd/system/$2" ]; then
  echo "journalctl -u $2"
  # The login user may be unable to read the journal of another user's service. That is not an error.
  said=$(journalctl -q -n "$3" -o cat -u "$2" 2>/dev/null)
  if [ -n "$said" ]; then printf '%s\n' "$said"; else as_root journalctl -q -n "$3" -o cat -u "$2"; fi
elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$2" ]; then
  echo "journalctl --user-unit $2"
  journalctl -q -n "$3" -o cat --user-unit "$2"
elif [ -s "$1/log/dkcd.log" ]; then
  echo "$1/log/dkcd.log"
  # The file may have been rotated a moment ago.
  { tail -n "$3" "$1/log/dkcd.log.1"; tail -n "$3" "$1/log/dkcd.log"; } | tail -n "$3"
else
  echo "$1/log/start.log"
  tail -n "$3" "$1/log/start.log"
fi 2>/dev/null
exit 0
