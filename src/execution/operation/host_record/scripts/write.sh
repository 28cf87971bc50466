# Replaces the record of kind $4 for cluster $2 below the root directory $1 with the $3 bytes of standard input. It lies
# among the receipts, which every release removes with the root. The leading dot keeps it from being pruned.
set -euC
[ -e "$1/.dkc-root" ] || exec cat >/dev/null
umask 022
mkdir -p "$1/receipts"
part=$1/receipts/.part-$4.$$
trap 'rm -f "$part"' EXIT
cat > "$part"
[ "$(wc -c < "$part")" -eq "$3" ]
sync "$part" 2>/dev/null || sync
mv -f "$part" "$1/receipts/.$4-$2"
