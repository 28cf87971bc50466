# Precedes a script. It creates the directory of file $1, and sets the umask and $file_mode for that file. Both are private,
# unless they are below a shared directory (see shared.rs).
# shellcheck disable=SC2034 # The following script uses $file_mode.
top=${1%/*}
while [ -n "$top" ] && [ ! -e "$top/.dkc-shared" ] && [ ! -L "$top" ]; do top=${top%/*}; done
if [ -e "$top/.dkc-shared" ] && [ -n "$(find "$top/.dkc-shared" -prune -type f -user 0 -perm 444)" ] &&
  [ -n "$(find "$top/" -prune ! -perm -1 ! -perm -2 ! -perm -4)" ]
then umask 0; mkdir -p "${1%/*}" || exit; umask 022; file_mode=644
else umask 077; mkdir -p "${1%/*}" || exit; file_mode=600; fi
