# Moves a slave's directory into the host's data directory. $1 is the current directory, $2 the slave's UUID,
# $3 the host's data directory, and $4 the new directory.
set -e
refuse() { echo "$1" >&2; exit 1; }
[ "$(cat "$1/.dkc-node")" = "$2" ] || refuse "$1 is not that slave's directory"
[ ! -e "$4" ] || refuse "$4 exists"
mkdir -p "$3"
if [ ! -e "$3/.dkc-root" ]; then
  # shellcheck disable=SC2010,SC2143 # This only asks whether another name exists, so odd names do no harm.
  [ -z "$(ls -A "$3" | grep -v -x lost+found)" ] || refuse "$3 contains files that are not dkc's"
  echo "managed by dkc" > "$3/.dkc-root"
fi
mv -- "$1" "$4"
rm -f "$4/dkcd"
