# Prints a line with the state of a job, a line with the path of its output, and a part of that output.
# Arguments: name, the number of the first byte, and the most bytes to print.
# shellcheck disable=SC2154 # job.sh sets $record.
is_going_down() {
  [ -d /run/systemd/system ] || return 1
  [ "$(systemctl is-system-running)" = stopping ] ||
    [ -n "$(find /run/systemd/shutdown/scheduled -newer "$record/process")" ]
}
if [ ! -s "$record/process" ]; then echo absent
elif is_running "$record"; then echo running
elif is_going_down 2>/dev/null; then echo going-down
elif [ -s "$record/status" ]; then cat "$record/status"
else echo killed; fi
echo "$record/output"
tail -c "+$1" "$record/output" 2>/dev/null | head -c "$2"
