rm -f "$1" && { rmdir "${1%/*}" 2>/dev/null || true; }
