# Makes the root directory $1 writable only by its owner.
set -eu
[ -e "$1/.dkc-root" ] || { echo "it has no dkc marker" >&2; exit 69; }
chmod go-w "$1"
sync -f "$1" 2>/dev/null || sync
