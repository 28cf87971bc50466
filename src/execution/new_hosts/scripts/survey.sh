# Prints the identity and the ports of a host, one fact on each line. $1 is a user to look for.
{ read -r machine < /etc/machine-id; } 2>/dev/null && echo "machine $machine"
id "$1" >/dev/null 2>&1 && echo "has_user yes"
connection=${SSH_CONNECTION:-}
echo "sshd_port ${connection##* }"
# Listening sockets come first in the table.
awk 'NR > 1 && $4 != "0A" { exit } sub(/^00000000:/, "", $2) { print "wildcard", $2 }' /proc/net/tcp 2>/dev/null
true
