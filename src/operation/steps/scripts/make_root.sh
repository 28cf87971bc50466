# Creates the root directory $1. The marker is written first, so that a partly created root has it too.
set -eu
umask 022
# shellcheck disable=SC2010,SC2143 # This only asks whether another name exists, so odd names do no harm.
if [ ! -e "$1/.dkc-root" ] && [ -n "$(ls -A "$1" 2>/dev/null | grep -v -x "lost+found")" ]; then
  echo "it contains files that are not dkc's" >&2; exit 69
fi
# If only root can create the directory, the login user still becomes its owner.
mkdir -p "$1" 2>/dev/null || as_root install -d -m 755 -o "$(id -u)" -g "$(id -g)" "$1"
[ -e "$1/.dkc-root" ] || echo "managed by dkc" > "$1/.dkc-root"
mkdir -p "$1/bin" "$1/receipts"
sync
