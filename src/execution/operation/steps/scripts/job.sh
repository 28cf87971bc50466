# Helpers for a job, which is a program that runs without the connection that started it. The first argument is
# the job's name. It is shifted away.
#
# The job's record is the directory $record. It is not below the nodes' root, which the program may unmount.
#   process  the id and the start time of the job's first process
#   output   the program's standard output and standard error
#   status   the exit status, or `late`, once the program has ended
name=$1; shift
# Prints the id and the start time of process $1 if it runs. It calls no tool, which a patch may be replacing.
identify() {
  { read -r fields < "/proc/$1/stat"; } 2>/dev/null || return 0
  # shellcheck disable=SC2086 # The line is split into its fields.
  set -- "$1" ${fields##*) }
  [ "$2" = Z ] || echo "$1 ${21}"
}
is_running() {
  { read -r process < "$1/process"; } 2>/dev/null && [ "$(identify "${process% *}")" = "$process" ] &&
    [ ! -s "$1/status" ]
}
# shellcheck disable=SC3067 # dash, bash and BusyBox all have -O.
is_own() { [ ! -L "$1" ] && [ -O "$1" ]; }
in_home=${XDG_STATE_HOME:-$HOME/.local/state}/dkc-maintenance
without_home=/var/tmp/dkc-maintenance-$(id -u)
record=$in_home/$name
if [ ! -d "$record" ] && is_own "$without_home"; then record=$without_home/$name; fi
