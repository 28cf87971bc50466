# Ends the temporary listeners with these process ids. The id of an expired listener may belong to another process.
for pid in "$@"; do
  case $(tr '\0' ' ' 2>/dev/null < "/proc/$pid/cmdline") in *' dkc-port-check ') kill -KILL "$pid";; esac
done
true
