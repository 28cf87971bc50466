//! Caches whether a login may become root through `sudo`, and passes the password to sudo. Each refused
//! attempt leaves a line in the host's log, so the result is cached with the connection.
//!
//! *Invariant:* the cached result ends with the connection and also expires, because sudo may have been
//! granted in the meantime.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::login::Secret;

/// A script prefix that reads the sudo password from the first line of input and overrides `sudo -n` to use
/// it.
///
/// It sets `cat` as sudo's askpass program and the path of a pipe as the prompt, so `cat` prints the password
/// from that pipe. The password is therefore in no argument, environment variable or file. It is tried only
/// once, and the command keeps its own standard input.
///
/// sudo-rs (Ubuntu since 25.10) rewrites the prompt or lacks `-A`. There, a first call validates the password
/// and a second call runs the command with the cached credentials.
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

/// A script that tests the password. It must follow [`WITH_PASSWORD`]. It prints a hint on SUSE, whose
/// sudoers has `Defaults targetpw` (see README.SUSE in its sudo package).
pub const TRY_PASSWORD: &str = r#"sudo -n -k true && exit
if grep -q -s '^ID.*=.*suse' /etc/os-release; then echo "on SUSE it may want the password of root (targetpw)" >&2; fi
exit 1"#;

/// How long the result is cached. This equals the lifetime of an idle connection.
const VERDICT_MAX: Duration = Duration::from_secs(600);

/// The sudo state of one connection.
#[derive(Default)]
pub struct RootAccess {
    verdict: Mutex<Option<(bool, Instant)>>,
    pub(super) takes_password: AtomicBool,
    /// The sudo password, once this host has accepted it.
    pub(super) password: tokio::sync::OnceCell<Secret>,
}

impl RootAccess {
    /// Returns whether sudo is allowed, or `None` if that is unknown or has expired.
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
