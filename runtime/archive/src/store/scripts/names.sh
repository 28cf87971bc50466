# Lists directory $1, with a slash after each subdirectory.
[ -e "$1" ] || exit 0
cd "$1" && for name in * .[!.]*; do
  if [ -d "$name" ]; then printf '%s/\n' "$name"; elif [ -e "$name" ]; then printf '%s\n' "$name"; fi
done
