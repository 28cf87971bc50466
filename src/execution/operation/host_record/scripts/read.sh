# Prints the records of kind $3 below the root directory $1, one on each line. $2 limits the bytes.
# The clusters' names follow.
root=$1 limit=$2 kind=$3; shift 3
for cluster in "$@"; do
  [ ! -f "$root/receipts/.$kind-$cluster" ] || cat "$root/receipts/.$kind-$cluster"
  echo
done 2>/dev/null | head -c "$limit"
