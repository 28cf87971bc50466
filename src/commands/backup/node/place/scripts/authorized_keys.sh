# Edits the login user's authorised keys. `add LINE GATE SCRIPT` adds a line, and writes the script that it forces to
# the file GATE, if there is one. `remove LINE GATE COMMENT` removes the lines with that comment and their scripts,
# except for LINE and GATE. A full disk or a lost connection never damages the other lines.
set -eu
umask 077
file=$HOME/.ssh/authorized_keys
[ "$1" = add ] || [ -e "$file" ] || exit 0
mkdir -p "${file%/*}"
if command -v flock >/dev/null 2>&1; then exec 9< "${file%/*}"; flock -w 20 9; fi
if [ "$1" = add ] && [ -n "$3" ]; then printf '%s' "$4" > "$HOME/$3.part"; sync "$HOME/$3.part" 2>/dev/null || sync; mv -f "$HOME/$3.part" "$HOME/$3"; fi
[ -e "$file" ] || : > "$file"
file=$(readlink -f "$file")
part=$file.dkc-$$
trap 'rm -f "$part"' EXIT
cp -p "$file" "$part"
chmod u+w "$part"
[ "$1" = add ] && comment='' || comment=$4
awk -v verb="$1" -v line="$2" -v comment="$comment" '$0 == line { found = 1 }
  verb == "add" || $0 == line || $NF != comment { print }
  END { if (verb == "add" && !found) print line }' "$file" > "$part"
sync "$part" 2>/dev/null || sync
mv -f "$part" "$file"
sync "${file%/*}" 2>/dev/null || sync
[ "$1" = add ] || for gate in "$HOME/.ssh/$comment"-*; do [ "$gate" = "$HOME/$3" ] || rm -f "$gate"; done
