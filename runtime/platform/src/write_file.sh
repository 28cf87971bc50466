# Atomically replaces a small file with its standard input.
#
# Arguments: $1 path, $2 operation id, $3 mode, $4 digest of the new text, $5 expected digest of the current
# file (`-` for no file, `*` for any).
# shellcheck disable=SC2154 # own_part sets $part.
set -eu
umask 077
present=-
if [ -e "$1" ]; then present=$(digest < "$1"); fi
if [ "$5" != '*' ] && [ "$present" != "$5" ] && [ "$present" != "$4" ]; then exit 66; fi
own_part "$1.part-$2"
# Create a new file, because an existing one could be a link that another user put there.
if [ -e "$part" ] || [ -L "$part" ]; then rm -f "$part"; fi
set -C
cat > "$part"
got=$(digest < "$part")
if [ "$got" != "$4" ]; then rm -f "$part"; echo "digest mismatch after transfer" >&2; exit 65; fi
chmod "$3" "$part"
settle "$part"
mv -f "$part" "$1"
settle "${1%/*}"
