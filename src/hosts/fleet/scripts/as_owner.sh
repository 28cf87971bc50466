# Runs another script as the directory's owner. Arguments: $1 directory, $2 timeout in seconds, $3 the script,
# then that script's arguments.
dir=$1 limit=$2 script=$3; shift 3
set_owner() { owner=${3:-}; }
# shellcheck disable=SC2046,SC3067 # The output of ls is split into its fields. A shell without -O runs ls.
if [ ! -L "$dir" ] && [ -O "$dir" ]; then owner=; else set_owner $(exec ls -ld "$dir"); fi 2>/dev/null
case $owner in dkc-*) [ "$owner" = "$(id -un)" ] && owner=;; *) owner=;; esac
[ -n "$owner" ] || { eval "$script"; exit; }
# Root enforces the timeout, because the login user cannot kill another user's process.
as_root timeout -k 5 "$limit" setpriv --reuid "$owner" --regid "$(id -g "$owner")" --clear-groups \
  env -i PATH="$PATH" sh -c "umask 022
$script" dkc "$@"
