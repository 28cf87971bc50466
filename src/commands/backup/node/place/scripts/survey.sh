# Prints facts about a host that is to store backups in directory $1, one on each line. $2 is the directory of the
# inventory on the admin machine.
echo "user $(id -un)"
{ read -r machine < /etc/machine-id; } 2>/dev/null && echo "machine $machine"
[ ! -e "$2" ] || echo "inventory yes"
echo "home_type $(stat -f -c %T "$HOME/" 2>/dev/null)"
at=$1
while [ ! -e "${at:-/}" ]; do at=${at%/*}; done
[ -d "${at:-/}" ] && [ -w "${at:-/}" ] && echo "writable yes"
at=$(cd "${at:-/}" 2>/dev/null && pwd -P)
while [ -n "$at" ]; do
  [ ! -e "$at/.dkc-root" ] || echo "root $at"
  at=${at%/*}
done
# shellcheck disable=SC2086 # The variable has four fields.
set -- ${SSH_CONNECTION:-}
echo "address ${3:-}"
echo "port ${4:-22}"
# sshd may keep its keys elsewhere. The scan is safe from forgery, because it does not leave the host.
{ cat /etc/ssh/ssh_host_*_key.pub; ssh-keyscan -T 3 -p "${4:-22}" "${3:-localhost}" | grep -v '^#' | cut -d' ' -f2-; } 2>/dev/null |
  awk 'NF > 1 { print "key", $1, $2 }'
