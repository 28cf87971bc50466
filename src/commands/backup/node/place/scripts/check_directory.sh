# Checks a directory for backups, and sets $dir to its path without symlinks. It changes nothing. Arguments: the node's
# system user or `-` for the login user, the directory, the root directory of the nodes, and the cluster's name.
refuse() { echo "$1" >&2; exit 69; }
resolve() {
  at=$1 rest=
  while [ ! -e "${at:-/}" ]; do
    [ -z "${at##*/}" ] || rest=/${at##*/}$rest
    at=${at%/*}
  done
  real=$(cd "${at:-/}" 2>/dev/null && pwd -P) || refuse "$at is not a directory that the login user may enter"
  echo "${real%/}$rest"
}
dir=$(resolve "$2") && root=$(resolve "$3") || exit
case $dir/ in "$root"/*) refuse "it is in $3, the directory of the nodes, where destroy removes files";; esac
at=$dir
while [ -n "$at" ]; do
  [ ! -e "$at/.dkc-root" ] || refuse "it is in $at, a directory of the nodes, where destroy removes files"
  at=${at%/*}
done
unmounted=$(awk -v dir="$dir/" '{ sub(/\/+$/, "", $2); gsub(/\\040/, " ", $2) } NR == FNR { mounted[$2] = 1; next }
  $1 !~ /^#/ && $2 != "" && index(dir, $2 "/") == 1 && !($2 in mounted) { print $2; exit }' /proc/self/mounts /etc/fstab 2>/dev/null)
[ -z "$unmounted" ] || refuse "$unmounted is in fstab, but is not mounted"
case $dir in ''|/home|/media|/mnt|/opt|/srv|/tmp|/var/backups|/var/tmp) refuse "it belongs to the system; use a directory below it";; esac
if [ "$1" != - ]; then
  case $root in "$dir"/*) refuse "it contains $3, the directory of the nodes";; esac
  if [ -f "$dir/.dkc-shared" ]; then
    read -r cluster < "$dir/.dkc-shared"
    [ "$cluster" = "$4" ] || refuse "it belongs to the backup node of cluster $cluster"
  elif [ -e "$dir" ]; then
    entries=$(ls -A "$dir") || exit
    case $entries in ''|lost+found) ;; *) refuse "it is not empty, and the node's user would become its owner";; esac
  fi
fi
