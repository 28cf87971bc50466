# Installs a unit from standard input. Arguments: manager, unit name, operation id and the digest of the text.
# The digest detects input that was truncated because the shell was killed.
# shellcheck disable=SC2154 # systemd.sh sets $manager.
set -eu
umask 022
# The full stop keeps the last newline.
text=$(cat; echo .) part=
trap 'rm -f "$part"' EXIT
# A temporary directory may be missing, read-only or full.
for place in "${TMPDIR:-/tmp}" /var/tmp /dev/shm; do
  part=$(mktemp "$place/dkc-unit-$2.XXXXXX") || continue
  if printf %s "${text%.}" > "$part"; then break; fi
  rm -f "$part"; part=
done
[ -n "$part" ] || exit 1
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
