# Prints each of the named units that systemd starts at boot, and "linger" if the login user's systemd runs without a
# login. It follows systemd.sh.
[ ! -e "/var/lib/systemd/linger/$(id -un)" ] || echo linger
for unit in "$@"; do
  state=$(seen show -p UnitFileState --value "$unit") || exit
  [ "$state" != enabled ] || echo "$unit"
done
