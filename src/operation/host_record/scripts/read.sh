# Prints the host records below the root directory $1, one on each line. $2 limits the bytes. The clusters' names follow.
root=$1 limit=$2; shift 2
for cluster in "$@"; do
  [ ! -f "$root/receipts/.hosts-$cluster" ] || cat "$root/receipts/.hosts-$cluster"
  echo
done 2>/dev/null | head -c "$limit"
