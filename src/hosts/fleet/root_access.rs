//! Caches whether a login may become root through `sudo`, and passes the password to sudo. Each refused
//! attempt leaves a line in the host's log, so the result is cached with the connection.
//!
//! *Invariant:* the cached result ends with the connection and also expires, because sudo may have been
//! granted in the meantime.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::login::Secret;

pub(crate) const WITH_PASSWORD: &str = include_str!("scripts/sudo_password.sh");
pub(crate) const TRY_PASSWORD: &str = include_str!("scripts/try_password.sh");

/// How long the result is cached. This equals the lifetime of an idle connection.
const CACHE_TTL: Duration = Duration::from_secs(600);

/// The sudo state of one connection.
#[derive(Default)]
pub struct RootAccess {
    cached: Mutex<Option<(bool, Instant)>>,
    pub(super) takes_password: AtomicBool,
    /// The sudo password, once this host has accepted it.
    pub(super) password: tokio::sync::OnceCell<Secret>,
}

impl RootAccess {
    /// Returns whether sudo is allowed, or `None` if that is unknown or has expired.
    pub fn verdict(&self) -> Option<bool> {
        self.cached_at(Instant::now())
    }

    pub fn learn(&self, may_sudo: bool) {
        *self.cached.lock() = Some((may_sudo, Instant::now()));
    }

    fn cached_at(&self, now: Instant) -> Option<bool> {
        let known = *self.cached.lock();
        known.filter(|(_, since)| now.saturating_duration_since(*since) < CACHE_TTL).map(|(may, _)| may)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_of_a_root_access_check_is_cached_for_a_while() {
        let access = RootAccess::default();
        assert_eq!(access.verdict(), None);
        for may in [false, true] {
            access.learn(may);
            let now = Instant::now();
            assert_eq!(access.cached_at(now), Some(may));
            assert_eq!(access.cached_at(now + CACHE_TTL), None);
        }
    }
}
