# Removes the node directory $1, provided that its marker has the UUID $2.
set -eu
[ -e "$1" ] || exit 0
[ "$(head -n 1 "$1/.dkc-node" 2>/dev/null)" = "$2" ] || { echo "it has a different marker" >&2; exit 69; }
# shellcheck disable=SC2012 # Only ls prints the owner on every host.
case $(ls -ld "$1" | awk '{print $3}') in dkc-*) as_remover=as_root;; *) as_remover=;; esac
$as_remover rm -rf "$1/data" "$1/run" "$1/log" "$1/tls"
# Remove the marker last, even across a power cut, because files without it could never be removed.
sync -f "${1%/*}" 2>/dev/null || sync
$as_remover rm -rf "$1"
sync -f "${1%/*}" 2>/dev/null || sync
