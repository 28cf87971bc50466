# Sets $root to the root directory. $1 is the recorded directory or "-", and $2 lists the nodes that are deployed on the
# host. A directory with nodes comes first, so that a new directory or a new owner cannot hide them.
root=$1 deployed=$2
has_deployed() {
  for name in $deployed; do [ ! -d "$1/$name" ] || return 0; done
  return 1
}
# Another user's cluster may have the same name, so the login user's directory comes first.
has_own_deployed() { [ -w "$1" ] && has_deployed "$1"; }
has_own_nodes() { [ -w "$1" ] && set -- "$1"/*/.dkc-node && [ -e "$1" ]; }
for rule in has_own_deployed has_deployed has_own_nodes; do
  for candidate in /var/lib/dkc "$HOME/.local/share/dkc"; do
    if [ "$root" = - ] && "$rule" "$candidate"; then root=$candidate; fi
  done
done
if [ "$root" = - ]; then
  if [ -d /var/lib/dkc ] && [ -w /var/lib/dkc ]; then root=/var/lib/dkc
  elif [ ! -e /var/lib/dkc ] && [ -w /var/lib ]; then root=/var/lib/dkc
  else root=$HOME/.local/share/dkc; fi
fi
