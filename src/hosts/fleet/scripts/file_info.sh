# Prints the size and mode of file $1, and the digest of its content up to that size.
set -eu
[ -e "$1" ] || { echo "there is no $1" >&2; exit 65; }
[ -f "$1" ] || { echo "$1 is not a file" >&2; exit 65; }
[ -r "$1" ] || { echo "$(id -un) may not read $1" >&2; exit 65; }
bytes=$(wc -c < "$1" | tr -d ' ')
mode=$(stat -L -c %a "$1" 2>/dev/null || stat -L -f %Lp "$1")
echo "$bytes $mode $(head -c "$bytes" < "$1" | digest)"
