# Tests the path to each HOST:PORT argument, and prints the address and the result. It follows connect.sh.
# shellcheck disable=SC2154 # connect.sh sets $host, $port and $connection.
LC_ALL=C; export LC_ALL
# Each message is one invalid TLS record. A server of any release reads the whole record, and then closes the connection.
small='\026\003\001\000\010%8s' large='\026\003\001\100\000%16384s'
# The limit must stay below the 5 s after which a server gives up a handshake.
times_out() {
  # shellcheck disable=SC2016,SC2059 # The inner shell expands the variables, and $1 is a format.
  if command -v bash >/dev/null 2>&1; then
    printf "$1" '' | timeout 3 bash -c 'exec 3<>"/dev/tcp/$0/$1" && cat >&3 && exec cat <&3' "$host" "$port"
  else printf "$1" '' | timeout 3 nc "$host" "$port"; fi >/dev/null 2>&1
  case $? in 124|143) return 0;; *) return 1;; esac
}
# A fault must show twice, because a busy host or a lost packet can cause one timeout.
test_link() {
  try_connection "$1"
  [ "$connection" != blocked ] || try_connection "$1"
  if [ "$connection" = open ] && times_out "$large" && ! times_out "$small" && times_out "$large" && ! times_out "$small"
  then connection=small_only; fi
  echo "$1 $connection"
}
for address in "$@"; do test_link "$address" & done
wait
