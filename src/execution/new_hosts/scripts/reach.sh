# Prints whether this host reaches each HOST:PORT argument. It follows connect.sh.
# shellcheck disable=SC2154 # connect.sh sets $connection.
LC_ALL=C; export LC_ALL
reach() {
  try_connection "$1"
  case $connection in open|refused) echo "$1 yes";; blocked) echo "$1 no";; esac
}
for word in "$@"; do reach "$word" & done
wait
