# Waits until standard input closes, then stops the server of the scratch store $1 and removes the store.
trap '' HUP INT TERM
read -r _
for node in "$1"/data/*; do
  [ -x "$node/dkcd" ] || continue
  # A start may still be under way. It fails without the configuration.
  rm -f "$node/node.yaml"
  [ ! -e "$node/run/dkcd.pid" ] || "$node/dkcd" stop --dir "$node" || exit
done
rm -rf "$1"
# This fails, as intended, if other stores remain.
rmdir "${1%/*}"
