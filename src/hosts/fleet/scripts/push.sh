# Writes its standard input to a file and prints the file's path.
#
# Arguments: $1 destination, $2 file name to use if $1 is a directory, $3 mode, $4 digest. If $5 is `look`,
# the script only checks the destination.
set -eu
umask 077
to=$1
if [ -d "$to" ]; then to=${to%/}/$2; fi
if [ -L "$to" ]; then to=$(readlink -f "$to"); fi
if [ -d "$to" ]; then echo "$to is a directory" >&2; exit 65; fi
case $to in
  */) echo "there is no directory $to" >&2; exit 65;;
  /*) dir=${to%/*}/;;
  */*) dir=${to%/*};;
  *) dir=.;;
esac
[ -d "$dir" ] || { echo "there is no directory $dir" >&2; exit 65; }
[ -w "$dir" ] || { echo "$(id -un) may not write in $dir" >&2; exit 65; }
if [ "$5" = look ]; then printf '%s' "$to"; exit 0; fi
part=$(mktemp "${dir%/}/.dkc-push.XXXXXX")
trap 'rm -f "$part"' EXIT
trap 'exit 69' HUP INT TERM
cat > "$part"
[ "$(digest < "$part")" = "$4" ] || { echo "digest mismatch after transfer" >&2; exit 65; }
chmod "$3" "$part"
settle "$part"
mv -f "$part" "$to"
settle "$dir"
printf '%s' "$to"
