# Prints each argument that the host cannot resolve. It looks up 16 names at a time. Only status 2 of `getent`
# means "not found", so a host without `getent` prints nothing.
is_unknown() { getent "$1" "$2" >/dev/null 2>&1 </dev/null; [ $? = 2 ]; }
count=0
for name in "$@"; do
  { is_unknown ahosts "$name" && is_unknown hosts "$name" && printf '%s\n' "$name"; } &
  count=$((count + 1))
  [ $((count % 16)) != 0 ] || wait
done
wait
true
