# Removes the leftover $2 of an interrupted step below the root directory $1.
set -eu
[ -e "$1/.dkc-root" ] || { echo "it has no dkc marker" >&2; exit 69; }
case $2 in "$1"/*.part-op-*|"$1"/*.gone-op-*) ;; *) echo "$2 is not left of a step" >&2; exit 69;; esac
rm -rf "$2" 2>/dev/null || as_root rm -rf "$2"
rmdir "${2%/*}" 2>/dev/null || :
