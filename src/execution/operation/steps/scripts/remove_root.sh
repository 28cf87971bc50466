# Removes the root directory $1. Refuses while it contains nodes.
set -eu
[ -e "$1" ] || exit 0
[ -e "$1/.dkc-root" ] || { echo "it has no dkc marker" >&2; exit 69; }
for left in "$1"/*/.dkc-node; do
  [ ! -e "$left" ] || { echo "it still contains a node: ${left%/.dkc-node}" >&2; exit 69; }
done
rm -rf "${1:?}/bin" "$1/receipts"
rm -f "$1"/dkc-*-ca.pem "$1/.dkc-root"
rmdir "$1" 2>/dev/null || true
