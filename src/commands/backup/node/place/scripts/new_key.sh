# Prints a new SSH key with the comment $1: the public key in the first line, and then the private key.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
# Hosts in FIPS mode refuse Ed25519.
ssh-keygen -q -t ecdsa -N '' -C "$1" -f "$dir/key"
cat "$dir/key.pub" "$dir/key"
