# Runs a script with a timeout on the host, so that a lost connection leaves nothing running.
#
# The `timeout` of BusyBox 1.30 (Debian 11) has no `-k`. The `timeout` of early uutils takes 100 ms to run any
# command, so the wrapper first tries the faster `--version`.
limit=$1 script=$2; shift 2
if { timeout --version || timeout -k 5 5 true; } >/dev/null 2>&1; then
  exec timeout -k 5 "$limit" sh -c "$script" dkc "$@"; fi
if timeout 5 true 2>/dev/null; then exec timeout "$limit" sh -c "$script" dkc "$@"; fi
exec sh -c "$script" dkc "$@"
