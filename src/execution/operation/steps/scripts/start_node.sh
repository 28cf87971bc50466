# Starts a node. Arguments: manager, node directory and unit name. If the node cannot be enabled for reboots,
# it is still started, and the script exits with status 68.
# shellcheck disable=SC2154 # systemd.sh sets $manager.
refused=
case $manager in
  cron|supervise)
    [ "$manager" = supervise ] || attempt begin_at_reboot "$1" yes
    # A supervisor that is waiting to retry would start the node only after its delay.
    if [ -s "$1/run/restarts" ] && [ ! -s "$1/run/waiting" ] && is_held "$1" dkcd.pid &&
      ! is_held "$1" daemon.lock; then "$1/dkcd" stop --dir "$1" || exit; fi
    if ! is_held "$1" dkcd.pid; then
      [ -d "$1/log" ] || mkdir -p "$1/log"
      # The supervisor detaches; its output is kept if the disk has room.
      said=$("$1/dkcd" supervise --dir "$1" </dev/null 2>&1) || {
        status=$?
        { printf '%s\n' "$said" > "$1/log/start.log"; } 2>/dev/null
        printf '%s\n' "$said" | tail -n 5 >&2
        exit $status
      }
    fi;;
  *)
    manage reset-failed "$2" 2>/dev/null
    attempt manage enable "$2"
    sync -f "$(unit_dir)" 2>/dev/null || sync
    # If the unit is waiting to restart, a plain start would wait for that delay to end.
    case $(seen show -p SubState --value "$2") in
      auto-restart*) manage restart --no-block "$2" || exit;;
      *) manage start --no-block "$2" || exit;;
    esac;;
esac
[ -z "$refused" ] || { echo "it was started, but will not be after a reboot: $refused" >&2; exit 68; }
