# Prints a line if a node's unit may have changed since its daemon started. Arguments: manager, node directory
# and unit name.
# shellcheck disable=SC2154,SC3013 # systemd.sh sets $manager. Every supported shell has -nt.
case $manager in
  system|user)
    started="$1/run/daemon.lock"
    [ -e "$started" ] || echo unknown
    for file in "$(unit_dir)/$2" "$(unit_dir)/$2.d" "$(unit_dir)/$2.d"/*; do
      if [ "$file" -nt "$started" ]; then echo "$file"; fi
    done;;
esac
