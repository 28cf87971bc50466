# Runs a control master on this machine, and then removes directory $1, which holds its socket. The other
# arguments are for ssh. A signal to the process group ends only ssh.
directory=$1; shift
trap : HUP INT TERM
ssh "$@"
status=$?
rm -rf "$directory"
exit "$status"
