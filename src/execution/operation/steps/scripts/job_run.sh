# The first process of a job. Arguments: name, the text of under_limit.sh, and that script's arguments.
# shellcheck disable=SC2154 # job.sh sets $record.
under_limit=$1 limit=$2; shift
now() { IFS=. read -r seconds _ < /proc/uptime; echo "$seconds"; }
nap() { sleep 0.1 || sleep 1; }

# Only one of several concurrent starts can create this file.
(set -C; identify $$ > "$record/process") || exit
exec 3<&0
{
  began=$(now)
  "$(command -v setsid || echo env)" sh -c "$under_limit" dkc "$@" <&3 3<&- 2>&1 &
  group=$!
  exec >/dev/null
  wait "$group"; status=$?
  if [ "$status" -ge 124 ] && [ $(($(now) - began)) -ge "$limit" ]; then
    status=late tries=5
    kill -TERM "-$group"
    # The login user cannot end a process of root. The job lasts as long, so that no second copy starts.
    while grep -qs ") [^Z] [0-9]* $group " /proc/[0-9]*/stat; do
      sleep 1
      [ $((tries -= 1)) != 0 ] || kill -KILL "-$group"
    done
  fi
  # A child of the program may keep the output open forever.
  tries=10
  until [ -e "$record/closed" ] || [ $((tries -= 1)) = 0 ]; do nap; done
  echo "$status" > "$record/status"
  sync "$record"/* "$record"
} | {
  # Keep the first 65,536 blocks and the end. Reading goes on if the disk is full, or the program would die.
  (trap '' XFSZ; ulimit -f 65536; exec cat) || tail -c 65536
  : > "$record/closed"
} >> "$record/output"
