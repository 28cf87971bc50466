# Installs the program from its standard input.
#
# Arguments: $1 directory below `bin`, $2 file name, $3 operation id, $4 digest, $5 size in bytes, $6 command
# that unpacks the input.
# shellcheck disable=SC2154 # own_part sets $part.
set -eu
umask 022
mkdir -p "$1"
free=$(df -Pk "$1" | awk 'NR==2 {print $4}')
need=$(( $5 / 1024 + 1024 ))
if [ "$free" -lt "$need" ]; then
  echo "no space left on device ($1, $((free / 1024)) MiB free, $((need / 1024)) MiB needed)" >&2; exit 67
fi
own_part "$1/$2.part-$3"
$6 > "$part"
got=$(digest_of_large "$part")
if [ "$got" != "$4" ]; then rm -f "$part"; echo "digest mismatch after transfer" >&2; exit 65; fi
chmod 755 "$part"
# Check that the program runs before any node depends on it.
if ! said=$("$part" --version 2>&1 </dev/null); then
  rm -f "$part"; rmdir "$1" 2>/dev/null || :
  printf 'the program does not run on this host: %.300s\n' "$said" >&2; exit 1
fi
settle "$part"
mv -f "$part" "$1/$2"
settle "$1"
# The directory is new too, so its entry in the parent must be synced.
settle "${1%/*}"
