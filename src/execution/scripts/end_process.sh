# Terminates the process $1 and waits for it to exit.
kill "$1" && while [ -n "$(head -c 1 "/proc/$1/cmdline" 2>/dev/null)" ]; do sleep 1; done
