# Prints a line if a node's unit may have changed since its daemon started. Arguments: manager, node directory
# and unit name.
# shellcheck disable=SC2154,SC3013 # systemd.sh sets $manager. Every supported shell has -nt.
case $manager in
  system|user)
    started="$1/run/daemon.lock"
    [ -e "$started" ] || echo unknown
    if [ "$manager" = system ]; then volatile=/run/systemd/system; else volatile=$XDG_RUNTIME_DIR/systemd/user; fi
    # The removal of a drop-in changes the time of its directory. The removal of that directory goes unnoticed.
    for folder in "$(unit_dir)" "$volatile"; do
      for unit in "$folder/$2" "$folder/${2%%@*}@.service" "$folder/service"; do
        for file in "$unit" "$unit.d" "$unit.d"/*; do
          if [ "$file" -nt "$started" ]; then echo "$file"; fi
        done
      done
    done;;
esac
