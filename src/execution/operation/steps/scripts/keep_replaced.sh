# Copies the configuration file $3 of the node $2, before it is replaced, to the receipts below the root
# directory $1. The copy is named after its digest $4, and the newest 200 of each node are kept. A shell with
# an older inventory reads it to tell its own changes from those of others. Without the copy that shell
# refuses to deploy, so a failure here is harmless.
umask 022
kept="$1/receipts/.replaced-$2"
[ -e "$1/.dkc-root" ] && mkdir -p "$kept" || exit 0
[ -s "$kept/$4" ] || cp -p "$3" "$kept/$4"
set -- "$kept"/*
# shellcheck disable=SC2012 # Only ls sorts by time on every host, and dkc chose these names.
[ $# -le 200 ] || ls -t "$kept" | tail -n +201 | while read -r old; do rm -f "$kept/$old"; done
exit 0
