# Installs a unit from standard input. Arguments: manager, unit name, operation id and the digest of the text.
# The digest detects input that was truncated because the shell was killed.
# shellcheck disable=SC2154 # systemd.sh sets $manager.
set -eu
umask 022
part=$(mktemp "${TMPDIR:-/tmp}/dkc-unit-$2.XXXXXX")
trap 'rm -f "$part"' EXIT
cat > "$part"
[ "$(digest < "$part")" = "$3" ] || { echo "digest mismatch after transfer" >&2; exit 65; }
dir=$(unit_dir)
if [ "$manager" = system ]; then as_root install -m 644 "$part" "$dir/$1"
else
  mkdir -p "$dir"
  install -m 644 "$part" "$dir/$1"
  loginctl enable-linger
fi
manage daemon-reload
sync -f "$dir" 2>/dev/null || sync
