# Starts a job, unless it has been started. Arguments: name, the texts of job_run.sh, under_limit.sh and
# sudo_password.sh, the limit in seconds, and the program. It exits with status 69 if the job cannot start.
# shellcheck disable=SC2154 # job.sh sets the variables.
runner=$1 under_limit=$2 with_password=$3 limit=$4; shift 4
refuse() { echo "$1" >&2; exit 69; }
make_record() { record=$1/$name; (umask 077; mkdir -p "$1" && is_own "$1" && mkdir -p "$record"); }
# Waits up to ten seconds for a command to succeed.
soon() {
  tries=100
  until "$@"; do [ $((tries -= 1)) -gt 0 ] || return 1; sleep 0.1 2>/dev/null || sleep 1; done
}
dies_with_login() {
  [ -d /run/systemd/system ] || return 1
  grep -q '/sshd\{0,1\}@.*\.service' /proc/$$/cgroup || [ "$(busctl get-property org.freedesktop.login1 \
    /org/freedesktop/login1 org.freedesktop.login1.Manager KillUserProcesses)" = "b true" ]
}
# Moves this shell into a scope of its own. Unlike `sudo systemd-run`, this keeps the user and the environment.
leave_login() {
  as_root busctl call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager \
    StartTransientUnit 'ssa(sv)a(sa(sv))' "dkc-$name-$$.scope" fail 1 PIDs au 1 $$ 0 &&
    soon grep -q "dkc-$name" /proc/$$/cgroup
}

[ ! -s "$record/process" ] || exit 0
[ -d "$record" ] || make_record "$in_home" || make_record "$without_home" || refuse "cannot create $record"
for other in "${record%/*}"/op-*; do
  [ "$other" != "$record" ] || continue
  if is_running "$other"; then
    operation=${other##*/}
    refuse "the program of ${operation%-*} is still running; to wait for it: resume ${operation%-*}"
  fi
  [ -z "$(find "$other" -prune -mtime +30 2>/dev/null)" ] || rm -rf "$other"
done

scope=
if { dies_with_login && ! leave_login; } >/dev/null 2>&1; then
  scope="systemd-run --user --scope --quiet"
  if [ ! -e "/var/lib/systemd/linger/$(id -un)" ] || ! $scope true 2>/dev/null; then
    scope=
    echo "dkc: the program ends with this login; to prevent that: loginctl enable-linger" >> "$record/output"
  fi
fi
program='exec "$@" </dev/null' password=
if [ "${1##*/}" = sudo ] && [ -n "${sudo_password:-}" ]; then
  program=$with_password'sudo "$@" </dev/null' password=$sudo_password
fi
# The arguments go through a file, because systemd-run expands variables in its command line.
{
  printf 'set --'
  for word in "$name" "$under_limit" "$limit" "$program" "$@"; do
    printf " '%s" "$(printf '%s.\n' "$word" | LC_ALL=C sed "s/'/'\\\\''/g; \$s/\\.\$/'/")"
  done
  printf '\n%s\n' "$runner"
} > "$record/run.$$" || refuse "cannot write to $record"
{ printf '%s\n' "$password" | $scope "$(command -v setsid || echo nohup)" sh "$record/run.$$" & } >/dev/null 2>&1
soon test -s "$record/process" || refuse "it has left no record in $record"
