//! Installs, starts, stops, removes and inspects a node's service. The service manager is the system's
//! systemd, the user's systemd, or dkcd's own supervisor.
//!
//! *Invariant:* a started node starts again after a reboot if the host has systemd or cron. A stopped node
//! does not.
//!
//! *Invariant:* a request to a manager counts as done only when its effect is observed, because `sudo` may
//! refuse any part of it.

use std::time::Duration;

use dkc_cluster::config::layout;
use dkc_inventory::observed::ServiceManager;
use dkc_platform::with_digest;

use crate::world::digest::digest_of;
use crate::world::{Host, Input, STEP_LIMIT, Script, WorldError};

/// The timeout for stopping a node. A graceful stop transfers leaderships first, and the unit's own limit is
/// 60 s.
const STOP_LIMIT: Duration = Duration::from_secs(90);
/// The exit status of [`START`] and [`STOP`] if they succeeded but the effect will not survive a reboot.
pub const STATUS_FOR_NOW: i32 = 68;
/// The number of log lines shown after a failure.
pub const LAST_LINES: u32 = 12;

/// Prepends shell helpers to a script, such as `manage`, which calls the right systemd instance. The first
/// argument is always the manager. It is shifted away, so the script sees the caller's `$2` as `$1`.
macro_rules! with_systemd {
    ($script:literal) => {
        concat!(
            include_str!("../../world/alive.sh"),
            $crate::with_root!(r#"XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
manage() {
  case $manager in
    system) as_root systemctl "$@";;
    user) systemctl --user "$@";;
  esac
}
# `refused` is why that command failed, or empty.
attempt() { refused=$("$@" 2>&1) && refused= || refused=${refused:-$1 failed}; }
# What systemd knows, which everybody may ask.
seen() {
  case $manager in
    system) systemctl "$@";;
    user) systemctl --user "$@";;
  esac
}
is_down() { case $(seen show -p ActiveState --value "$1") in inactive|failed) ;; *) return 1;; esac; }
unit_dir() {
  case $manager in
    system) echo /etc/systemd/system;;
    user) echo "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user";;
  esac
}
# Lines of the user's crontab that begin the node in directory $1: with $2 it gets one, else it has none afterwards.
# One at a time on a host: whoever reads the crontab and writes it back undoes what another wrote in between.
begin_at_reboot() {
  command -v crontab >/dev/null 2>&1 || return 0
  (
    command -v flock >/dev/null 2>&1 && [ -r "${1%/*}" ] && { exec 9< "${1%/*}" && flock 9; }
    # To cron, a percent sign that nothing protects is the end of the line.
    line=$(printf "@reboot '%s/dkcd' supervise --dir '%s'" "$1" "$1" | sed 's/%/\\%/g')
    before=$(crontab -l 2>/dev/null)
    after=$(printf '%s\n' "$before" | grep -vxF -e "$line")
    [ -z "${2:-}" ] || after="$after${after:+
}$line"
    if [ "$before" = "$after" ]; then exit 0; fi
    if [ -z "$after" ]; then crontab -r; else printf '%s\n' "$after" | crontab -; fi
  )
}
manager=$1; shift
"#),
            $script
        )
    };
}

/// Installs a unit from standard input. Arguments: manager, unit name, operation id and the digest of the
/// text. The digest detects input that was truncated because the shell was killed.
const INSTALL: &str = concat!(
    with_digest!(""),
    with_systemd!(
        r#"set -eu
umask 022
part=$(mktemp "${TMPDIR:-/tmp}/dkc-unit-$2.XXXXXX")
trap 'rm -f "$part"' EXIT
cat > "$part"
[ "$(digest < "$part")" = "$3" ] || { echo "digest mismatch after transfer" >&2; exit 65; }
dir=$(unit_dir)
if [ "$manager" = system ]; then as_root install -m 644 "$part" "$dir/$1"
else
  mkdir -p "$dir"
  install -m 644 "$part" "$dir/$1"
  loginctl enable-linger
fi
manage daemon-reload
sync"#
    )
);

/// Starts a node. Arguments: manager, node directory and unit name. If the node cannot be enabled for
/// reboots, it is still started, and the script exits with [`STATUS_FOR_NOW`].
const START: &str = with_systemd!(
    r#"refused=
case $manager in
  cron|supervise)
    [ "$manager" = supervise ] || attempt begin_at_reboot "$1" yes
    # One that pauses before its next attempt would start only when the pause has ended.
    if [ -s "$1/run/restarts" ] && [ ! -s "$1/run/waiting" ] && [ -n "$(holder "$1" dkcd.pid)" ] &&
      [ -z "$(holder "$1" daemon.lock)" ]; then "$1/dkcd" stop --dir "$1" || exit; fi
    if [ -z "$(holder "$1" dkcd.pid)" ]; then
      mkdir -p "$1/log"
      # The supervisor detaches; its output is kept if the disk has room.
      said=$("$1/dkcd" supervise --dir "$1" </dev/null 2>&1) || {
        status=$?
        { printf '%s\n' "$said" > "$1/log/start.log"; } 2>/dev/null
        printf '%s\n' "$said" | tail -n 5 >&2
        exit $status
      }
    fi;;
  *)
    manage reset-failed "$2" 2>/dev/null
    attempt manage enable "$2"
    sync
    # A start of a unit that pauses before its next attempt would wait for the pause to end.
    case $(seen show -p SubState --value "$2") in
      auto-restart*) manage restart --no-block "$2" || exit;;
      *) manage start --no-block "$2" || exit;;
    esac;;
esac
[ -z "$refused" ] || { echo "it was started, but will not be after a reboot: $refused" >&2; exit 68; }"#
);

/// Stops a node and disables its start after a reboot. Arguments: manager, node directory and unit name.
const STOP: &str = with_systemd!(
    r#"refused=
case $manager in
  cron|supervise)
    attempt begin_at_reboot "$1"
    if [ -x "$1/dkcd" ]; then "$1/dkcd" stop --dir "$1" || exit; fi
    # From now on it is stopped because somebody wants it.
    rm -f "$1/run/gave-up";;
  *)
    # A unit whose file is gone may still run.
    if [ -e "$(unit_dir)/$2" ] || ! is_down "$2"; then
      attempt manage disable "$2"
      manage stop "$2"
      manage reset-failed "$2" 2>/dev/null
      is_down "$2" || { echo "$2 still runs" >&2; exit 1; }
      case $(seen is-enabled "$2" 2>/dev/null) in enabled*) ;; *) refused=;; esac
    fi;;
esac
for lock in dkcd.pid daemon.lock; do
  pid=$(holder "$1" "$lock")
  [ -z "$pid" ] || { echo "process $pid still runs in $1" >&2; exit 1; }
done
[ -z "$refused" ] || { echo "it was stopped, but starts after a reboot: $refused" >&2; exit 68; }"#
);

const REMOVE: &str = with_systemd!(
    r#"case $manager in cron|supervise) exit 0;; esac
file=$(unit_dir)/$2
[ -e "$file" ] || exit 0
if [ "$manager" = system ]; then as_root rm -f "$file"; else rm -f "$file"; fi || exit
manage daemon-reload"#
);

/// Prints `running`, `waiting for …` while the node's start is delayed, or the reason why it is not running.
/// Arguments: node directory and unit name. The script detects the service manager itself.
const STATE: &str = concat!(
    include_str!("../../world/alive.sh"),
    r#"XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
waiting=$(head -n 1 "$1/run/waiting" 2>/dev/null)
if [ -n "$(holder "$1" dkcd.pid)" ]; then
  if [ -n "$waiting" ]; then echo "waiting for $waiting"
  elif [ -n "$(holder "$1" daemon.lock)" ] || [ ! -s "$1/run/restarts" ]; then echo running
  else echo "it keeps crashing: $(head -n 1 "$1/run/restarts" | cut -d' ' -f2-)"; fi
  exit 0
fi
if [ -e "/etc/systemd/system/$2" ]; then user=
elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$2" ]; then user=--user
elif [ -s "$1/run/gave-up" ]; then echo "supervisor $(head -n 1 "$1/run/gave-up")"; exit 0
else echo "the process has ended"; exit 0; fi
state=$(systemctl $user show -p ActiveState -p SubState -p Result -p Job "$2")
# What the daemon said when it ended.
cause=$(systemctl $user show -p StatusText --value "$2")
cause=${cause:+: $cause}
case $state in
  *auto-restart*) echo "it keeps crashing$cause; systemd is restarting it";;
  *ActiveState=activating*) if [ -n "$waiting" ]; then echo "waiting for $waiting"; else echo running; fi;;
  *ActiveState=active*) echo running;;
  *Job=[1-9]*) echo "waiting for units that systemd starts first";;
  *Result=*) echo "systemd: $(echo "${state##*Result=}" | head -n 1)$cause";;
  *) echo "the process has ended";;
esac"#
);

/// Prints the location of a node's log, followed by its last lines. Arguments: node directory, unit name and
/// line count. It avoids `journalctl --user`, which reads only the per-user journal that not every host
/// keeps.
const LOG: &str = crate::with_root!(
    r#"XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}; export XDG_RUNTIME_DIR
if [ -e "/etc/systemd/system/$2" ]; then
  echo "journalctl -u $2"
  # Of a service of another user, a login may see nothing, which is no error.
  said=$(journalctl -q -n "$3" -o cat -u "$2" 2>/dev/null)
  if [ -n "$said" ]; then printf '%s\n' "$said"; else as_root journalctl -q -n "$3" -o cat -u "$2"; fi
elif [ -e "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/$2" ]; then
  echo "journalctl --user-unit $2"
  journalctl -q -n "$3" -o cat --user-unit "$2"
elif [ -s "$1/log/dkcd.log" ]; then
  echo "$1/log/dkcd.log"
  # The file may have been rotated a moment ago.
  { tail -n "$3" "$1/log/dkcd.log.1"; tail -n "$3" "$1/log/dkcd.log"; } | tail -n "$3"
else
  echo "$1/log/start.log"
  tail -n "$3" "$1/log/start.log"
fi 2>/dev/null
exit 0"#
);

fn word(manager: ServiceManager) -> &'static str {
    match manager {
        ServiceManager::SystemdSystem => "system",
        ServiceManager::SystemdUser => "user",
        ServiceManager::Cron => "cron",
        ServiceManager::Supervise => "supervise",
    }
}

/// Returns the unit name for the node in `dir`. The directory and the unit both carry the node's name.
fn unit_of(dir: &str) -> String {
    format!("dkcd@{}.service", dir.rsplit('/').next().unwrap_or(dir))
}

pub async fn install(
    host: &Host,
    manager: ServiceManager,
    unit: &str,
    text: &str,
    operation: &str,
) -> Result<(), WorldError> {
    let arguments = [word(manager), unit, operation, &digest_of(text.as_bytes())];
    let input = Input::Bytes(text.as_bytes());
    host.must(Script {
        what: "install service",
        text: INSTALL,
        arguments: &arguments,
        input,
        limit: STEP_LIMIT,
    })
    .await?;
    Ok(())
}

pub async fn start(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), WorldError> {
    run(host, "start", START, &[word(manager), dir, &unit_of(dir)], STEP_LIMIT).await
}

pub async fn stop(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), WorldError> {
    run(host, "stop", STOP, &[word(manager), dir, &unit_of(dir)], STOP_LIMIT).await
}

/// Stops the node and removes its service. Its directory stays.
pub async fn remove(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), WorldError> {
    stop(host, manager, dir).await?;
    run(host, "remove service", REMOVE, &[word(manager), dir, &unit_of(dir)], STEP_LIMIT).await
}

#[derive(Debug, PartialEq, Eq)]
pub enum NodeState {
    Running,
    /// The node's start is delayed, by a `before_start_*` parameter or by systemd. The text names the
    /// cause.
    Waiting(String),
    Stopped(String),
}

pub async fn state(host: &Host, dir: &str) -> Result<NodeState, WorldError> {
    let arguments = [dir, &unit_of(dir)];
    let script =
        Script { what: "look", text: STATE, arguments: &arguments, input: Input::Nothing, limit: STEP_LIMIT };
    let said = host.must(script).await?.text().trim().to_owned();
    Ok(match said.strip_prefix("waiting for ") {
        Some(what) => NodeState::Waiting(what.to_owned()),
        None if said == "running" => NodeState::Running,
        None => NodeState::Stopped(said),
    })
}

/// Returns the last lines of a node's log, and the log's location. An unreadable log gives no lines instead
/// of an error, because it is read only after another failure.
pub async fn log(host: &Host, manager: ServiceManager, dir: &str, lines: u32) -> (Vec<String>, String) {
    let (tail, place) = log_anywhere(host, dir, lines).await;
    match (manager, tail.is_empty()) {
        (ServiceManager::Cron | ServiceManager::Supervise, true) => {
            (tail, format!("{dir}/{}", layout::LOG_FILE))
        }
        _ => (tail, place),
    }
}

pub async fn log_anywhere(host: &Host, dir: &str, lines: u32) -> (Vec<String>, String) {
    let (unit, lines) = (unit_of(dir), lines.to_string());
    let arguments = [dir, unit.as_str(), lines.as_str()];
    let script = Script {
        what: "read log",
        text: LOG,
        arguments: &arguments,
        input: Input::Nothing,
        limit: STEP_LIMIT,
    };
    let text = host.must(script).await.map(|output| output.text()).unwrap_or_default();
    let mut lines = text.lines().map(str::to_owned);
    let place = lines.next().unwrap_or_else(|| format!("{dir}/{}", layout::LOG_FILE));
    (lines.collect(), place)
}

async fn run(
    host: &Host,
    what: &'static str,
    text: &str,
    arguments: &[&str],
    limit: Duration,
) -> Result<(), WorldError> {
    host.must(Script { what, text, arguments, input: Input::Nothing, limit }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_arrives_in_part_does_not_replace_the_one_that_is_there() {
        let (home, unit) = (tempfile::tempdir().unwrap(), "[Service]\nExecStart=/bin/true\n");
        let check = |arrives: &str, status: i32| {
            let script = format!("systemctl() {{ :; }}; loginctl() {{ :; }}; sync() {{ :; }}\n{INSTALL}");
            let piped = r#"script=$1 text=$2; shift 2; printf %s "$text" | sh -c "$script" dkc "$@""#;
            let mut shell = std::process::Command::new("sh");
            shell.env("XDG_CONFIG_HOME", home.path()).args(["-c", piped, "piped", &script, arrives]);
            shell.args(["user", "a.service", "op-1", &digest_of(unit.as_bytes())]);
            assert_eq!(shell.output().unwrap().status.code(), Some(status), "{arrives:?}");
            assert_eq!(std::fs::read_to_string(home.path().join("systemd/user/a.service")).unwrap(), unit);
        };
        check(unit, 0);
        check(&unit[..12], 65);
        check("", 65);
    }
}
