# Prints the identity and the addresses of this machine, whose peers call it $1. First it starts a temporary listener on
# each port from $3 on, with the Perl or Python program in $perl_listener or $python_listener. A listener ends after $2
# seconds, or with the shell's connection.
# shellcheck disable=SC2154 # listeners.sh sets both programs.
name=$1 seconds=$2; shift 2
read -r boot 2>/dev/null < /proc/sys/kernel/random/boot_id && echo "boot $boot"
network=$(readlink /proc/self/ns/net 2>/dev/null) && echo "network $network"
awk '$1 == "|--" { address = $2 } $3 == "LOCAL" { print "local " address $1 }' /proc/net/fib_trie 2>/dev/null
awk '{ print "local6 " $1 }' /proc/net/if_inet6 2>/dev/null
for family in ipv4 ipv6; do
  read -r allowed 2>/dev/null < "/proc/sys/net/$family/ip_nonlocal_bind"
  [ "$allowed" != 1 ] || echo 'binds any'
done
resolved=$(getent ahosts "$name" 2>/dev/null | awk '!seen[$1]++ { print $1 }')
# Like a server, listen on all interfaces if the name means only loopback here, or if its address is on no interface.
case $name in *:*) everywhere=::;; *) everywhere=0.0.0.0;; esac
places=
for address in ${resolved:-$name}; do
  echo "resolved $address"
  case $address in
    "$name") places=$address;;
    127.0.[01].1|::1) case $name in localhost*) places="$places $address";; esac;;
    *) places="$places $address";;
  esac
done

owner=/proc/self parent=$PPID
while read -r _ program _ next _ 2>/dev/null < "/proc/$parent/stat"; do
  case $program in '(sshd'*|'(dropbear)'|'(dkc)') owner=/proc/$parent; break;; esac
  parent=$next
done
listen() {
  set -- "$@" "$seconds" "$owner" dkc-port-check
  perl -e "$perl_listener" "$@" || python3 -I -c "$python_listener" "$@" ||
    /usr/libexec/platform-python -I -c "$python_listener" "$@"
}
for port in "$@"; do
  fallback=$everywhere
  for place in $places; do listen "$place" "$port" && fallback=; done
  [ -z "$fallback" ] || listen "$fallback" "$port"
done </dev/null 2>/dev/null

# Listening sockets come first in the table, and a busy host has many other sockets.
awk 'function listening(table) { while ((getline < table) > 0) if ($4 == "0A") print "socket " $2; else if ($1 != "sl") return }
  BEGIN { listening("/proc/net/tcp"); listening("/proc/net/tcp6") }'
true
