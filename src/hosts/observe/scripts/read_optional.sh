# Prints file $1, or nothing if it is missing or unreadable.
[ ! -f "$1" ] || cat "$1" 2>/dev/null || true
