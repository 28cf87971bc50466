# Removes a node's unit. Arguments: manager, node directory and unit name.
# shellcheck disable=SC2154 # systemd.sh sets $manager.
case $manager in cron|supervise) exit 0;; esac
file=$(unit_dir)/$2
[ -e "$file" ] || exit 0
if [ "$manager" = system ]; then as_root rm -f "$file"; else rm -f "$file"; fi || exit
manage daemon-reload
