# Prints the Unix time and its resolution, both in nanoseconds. The date of BusyBox has no %N, and so only whole seconds.
now_ns=$(exec date +%s%N)
if [ ${#now_ns} -ge 16 ]; then printf 'clock\t%s 0\n' "$now_ns"
else printf 'clock\t%s000000000 1000000000\n' "$(exec date +%s)"; fi
