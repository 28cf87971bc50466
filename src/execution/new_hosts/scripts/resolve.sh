# Prints the addresses of the name $1, or "unknown". A host without getent prints nothing.
found=$(getent ahosts "$1" || getent hosts "$1")
[ $? != 2 ] || found=unknown
printf '%s\n' "$found" | while read -r address _; do [ -z "$address" ] || echo "$address"; done
