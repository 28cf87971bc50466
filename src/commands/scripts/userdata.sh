# shellcheck disable=SC2154 # dkc userdata writes the variables above this line.
set -eu
umask 077
# This script contains a token, so cloud-init's copy is removed on any exit. An operator's own copy is kept.
work=
forget() { [ -z "$work" ] || rm -rf "$work"; case $0 in */dkc-join.sh) rm -f "$0";; esac; }
trap forget EXIT
trap 'exit 129' HUP; trap 'exit 130' INT; trap 'exit 143' TERM
say() { echo "dkc: $*" >&2; }
fail() { say "$*"; exit 1; }
[ "$(uname -m)" = "$architecture" ] || fail "this machine is $(uname -m); the cluster's program is for $architecture"
if [ -z "${HOME:-}" ]; then HOME=$(getent passwd "$(id -u)" | cut -d: -f6); HOME=${HOME:-/root}; export HOME; fi

# A private directory from which programs may run.
for place in "${TMPDIR:-/tmp}" /var/tmp "$HOME"; do
  work=$(mktemp -d "$place/dkc-join.XXXXXX" 2>/dev/null) || continue
  printf '#!/bin/sh\n' > "$work/dkc" && chmod 700 "$work/dkc" && "$work/dkc" 2>/dev/null && break
  rm -rf "$work"; work=
done
[ -n "$work" ] || fail "no directory for temporary programs"
printf '%s\n' "$authority" > "$work/ca.pem"
printf '%s\n' "$token" > "$work/token"

digest_of() {
  if command -v sha256sum >/dev/null 2>&1; then sha256sum; elif command -v shasum >/dev/null 2>&1; then shasum -a 256
  else openssl dgst -sha256 -r; fi < "$1" | cut -d' ' -f1
}
# The cluster's own certificate authority authenticates the server. The name in its certificate is always "dkc".
fetch() { # fetch HOST:PORT
  if command -v curl >/dev/null 2>&1; then
    curl --silent --show-error --fail --http1.1 --tlsv1.3 --noproxy '*' --connect-timeout 5 --max-time 300 \
      --max-filesize "$bytes" --cacert "$work/ca.pem" --connect-to "dkc:${1##*:}:$1" \
      --output "$work/dkc" "https://dkc:${1##*:}$path" 2> "$work/said"
  elif command -v openssl >/dev/null 2>&1; then
    printf 'GET %s HTTP/1.1\r\nHost: dkc\r\nConnection: close\r\n\r\n' "$path" |
      timeout 300 openssl s_client -quiet -tls1_3 -connect "$1" -servername dkc -alpn http/1.1 -CAfile "$work/ca.pem" \
        -verify_return_error -verify_hostname dkc 2> "$work/said" | head -c $((bytes + 4096)) | LC_ALL=C sed '1,/^\r$/d' > "$work/dkc"
  else fail "neither curl nor openssl is here"; fi
}
# Run only the program that this script names, whatever the server has sent.
is_fetched() {
  for server in $servers; do
    rm -f "$work/dkc"
    if fetch "$server" && [ -s "$work/dkc" ]; then
      [ "$(digest_of "$work/dkc")" = "$digest" ] && return 0
      say "$server: the program is not the one that was asked for"
    else say "$server: no program: $(tail -n 1 "$work/said")"; fi
  done
  return 1
}
tries=0
until is_fetched; do
  tries=$((tries + 1))
  [ "$tries" -lt 20 ] || fail "no server of the cluster sent the program (the token may have ended, or the servers may no longer keep this program: make a new script with dkc userdata)"
  sleep 3
done
chmod 700 "$work/dkc"
# The token is passed in a file that only this user can read, and is not kept afterwards.
eval "set -- $words"
"$work/dkc" join --token "$work/token" "$@" --yes
