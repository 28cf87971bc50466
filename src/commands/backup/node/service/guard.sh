# Waits until standard input closes, and then kills its own process group, which is the backup service's.
trap '' HUP INT TERM
read -r _
kill -s KILL 0
