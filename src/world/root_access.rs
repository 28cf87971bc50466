//! Whether a login may become root through `sudo`. Trying leaves a line in the host's log when it is refused,
//! so the verdict is kept with the connection. *Invariant:* it is forgotten with the connection, and after a
//! while: sudo may have come meanwhile.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::login::Secret;

/// Stands before a script whose input begins with the password, and takes the place of `sudo -n`. sudo gives
/// its prompt to `cat`, which so reads a pipe: the password is in no argument, environment or file, is tried
/// once, and the command keeps its own input. sudo-rs (Ubuntu since 25.10) rewrites the prompt or lacks `-A`:
/// there one call takes the password, and the next one runs on its timestamp.
pub const WITH_PASSWORD: &str = r#"IFS= read -r sudo_password
sudo() {
  shift
  { printf '%s\n' "$sudo_password" |
    sh -c 'case $(sudo -V 2>&1) in
      sudo-rs*) [ "$1" != -k ] || shift; sudo -S -v <&7 && sudo -n "$@" ;;
      *) SUDO_ASKPASS=$(command -v cat) sudo -A -p "/proc/$$/fd/7" "$@" ;;
    esac; exit' dkc "$@" 7<&0 <&8; } 8<&0
}
"#;

/// After `WITH_PASSWORD`. SUSE's sudoers comes with `Defaults targetpw` (README.SUSE of its sudo).
pub const TRY_PASSWORD: &str = r#"sudo -n -k true && exit
if grep -q -s '^ID.*=.*suse' /etc/os-release; then echo "on SUSE it may want the password of root (targetpw)" >&2; fi
exit 1"#;

/// As long as an idle connection is kept.
const VERDICT_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct RootAccess {
    verdict: Mutex<Option<(bool, Instant)>>,
    pub(super) takes_password: AtomicBool,
    /// One that this host has accepted.
    pub(super) password: tokio::sync::OnceCell<Secret>,
}

impl RootAccess {
    /// `None` when it has to be tried.
    pub fn verdict(&self) -> Option<bool> {
        self.verdict_at(Instant::now())
    }

    pub fn learn(&self, may_sudo: bool) {
        *self.verdict.lock() = Some((may_sudo, Instant::now()));
    }

    fn verdict_at(&self, now: Instant) -> Option<bool> {
        let known = *self.verdict.lock();
        known.filter(|(_, since)| now.saturating_duration_since(*since) < VERDICT_MAX).map(|(may, _)| may)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_kept_for_a_while() {
        let access = RootAccess::default();
        assert_eq!(access.verdict(), None);
        for may in [false, true] {
            access.learn(may);
            let now = Instant::now();
            assert_eq!(access.verdict_at(now), Some(may));
            assert_eq!(access.verdict_at(now + VERDICT_MAX), None);
        }
    }
}
