# Prints each address of this host with its interface.
PATH=$PATH:/usr/sbin:/sbin
# The addresses of the interface with the default route come first.
first=$(awk '$2 == "00000000" { print $1; exit }' /proc/net/route 2>/dev/null)
if all=$(ip -o addr show 2>/dev/null); then
  printf '%s\n' "$all" | awk -v first="$first" '$3 ~ /^inet/ {
    sub(/\/.*/, "", $4)
    line = (/ (temporary|deprecated|secondary) / ? "passing " : "address ") $4 " " $2
    if ($2 == first) print line; else rest = rest line "\n"
  } END { printf "%s", rest }'
else
  awk '/32 host LOCAL/ && !seen[last]++ { print "address", last } { last = $2 }' /proc/net/fib_trie
  awk '{ gsub(/..../, "&:", $1); print "address", substr($1, 1, 39), $6 }' /proc/net/if_inet6
fi 2>/dev/null
