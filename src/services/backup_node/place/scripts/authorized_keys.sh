# Edits the login user's authorised keys. `add LINE` adds a line. `remove LINE COMMENT` removes the lines with that
# comment, except for LINE. A full disk or a lost connection never damages the other lines.
set -eu
umask 077
file=$HOME/.ssh/authorized_keys
[ "$1" = add ] || [ -e "$file" ] || exit 0
mkdir -p "${file%/*}"
if command -v flock >/dev/null 2>&1; then exec 9< "${file%/*}"; flock -w 20 9; fi
[ -e "$file" ] || : > "$file"
file=$(readlink -f "$file")
part=$file.dkc-$$
trap 'rm -f "$part"' EXIT
cp -p "$file" "$part"
chmod u+w "$part"
awk -v verb="$1" -v line="$2" -v comment="${3:-}" '$0 == line { found = 1 }
  verb == "add" || $0 == line || $NF != comment { print }
  END { if (verb == "add" && !found) print line }' "$file" > "$part"
sync "$part" 2>/dev/null || sync
mv -f "$part" "$file"
sync "${file%/*}" 2>/dev/null || sync
