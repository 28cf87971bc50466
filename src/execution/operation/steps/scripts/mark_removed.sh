# Marks the node directory $1 as removed, provided that its marker has the UUID $2. $3 is the operation id.
set -eu
[ -e "$1" ] || exit 0
[ "$(head -n 1 "$1/.dkc-node" 2>/dev/null)" = "$2" ] || { echo "it has a different marker" >&2; exit 69; }
umask 022
echo "removed from its cluster by $3; it can never return, and this directory is no longer needed" > "$1/REMOVED"
sync -f "$1" 2>/dev/null || sync
