# Prints the size and the name of each file in directory $1. The size is `?` if the file cannot be read.
[ -e "$1" ] || exit 0
cd "$1" && for name in * .[!.]*; do
  if [ -d "$name" ]; then printf '? %s/\n' "$name"
  elif [ -f "$name" ]; then printf '%s %s\n' "$(wc -c < "$name" || echo '?')" "$name"; fi
done
