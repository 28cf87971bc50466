# Precedes a script. It creates the directory of file $1.
umask 077; mkdir -p "${1%/*}" || exit
