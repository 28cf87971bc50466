# Creates the root directory $1. The marker is written first, so that a partly created root has it too.
set -eu
umask 022
[ -e "$1/.dkc-root" ] || case $(exec ls -A "$1" 2>/dev/null) in
  ''|lost+found) ;;
  *) echo "it contains files that are not dkc's" >&2; exit 69;;
esac
# If only root can create the directory, the login user still becomes its owner.
mkdir -p "$1" 2>/dev/null || as_root install -d -m 755 -o "$(id -u)" -g "$(id -g)" "$1"
[ -e "$1/.dkc-root" ] || echo "managed by dkc" > "$1/.dkc-root"
mkdir -p "$1/bin" "$1/receipts"
sync -f "$1" 2>/dev/null || sync
