# Writes the receipt named $2 with the text $3 below the root directory $1, and keeps the newest 300 receipts.
# Unless $4 is empty, it also replaces the author record $4 with the text $5. If the disk is full, both are
# skipped and the step still counts as done.
set -eu
[ -e "$1/.dkc-root" ] || exit 0
umask 022
[ -d "$1/receipts" ] || mkdir -p "$1/receipts" 2>/dev/null || exit 0
part="$1/receipts/.part$4"
[ -z "$4" ] || {
  rm -f "$part" && printf '%s\n' "$5" > "$part" && { sync "$part" || sync; } && mv -f "$part" "$1/receipts/$4"
} 2>/dev/null || rm -f "$part" "$1/receipts/$4" 2>/dev/null || true
{ echo "$3" > "$1/receipts/$2" && { sync "$1/receipts/$2" "$1/receipts" || sync; }; } 2>/dev/null || true
set -- "$1" "$1"/receipts/*
# shellcheck disable=SC2012 # Only ls sorts by time on every host, and dkc chose these names.
[ $# -le 301 ] || ls -t "$1/receipts" | tail -n +301 | while read -r old; do rm -f "$1/receipts/$old"; done
