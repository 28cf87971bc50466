//! Reports the daemon's state to systemd through the socket in `NOTIFY_SOCKET`. Without that variable every
//! call is a no-op.

use std::time::Duration;

use sd_notify::NotifyState;

/// The daemon is ready to serve requests.
pub const READY: NotifyState<'_> = NotifyState::Ready;
/// The daemon is stopping.
pub const STOPPING: NotifyState<'_> = NotifyState::Stopping;
/// The daemon is alive. This must be sent more often than the unit's `WatchdogSec`.
pub const WATCHDOG: NotifyState<'_> = NotifyState::Watchdog;

/// Sends one state. A failure is only logged, because the daemon also works without systemd.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(&state)) {
        tracing::warn!(%error, %state, "systemd not notified");
    }
}

/// Returns whether systemd has started this process.
pub fn is_under_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Clears the status text, which may still say what the daemon was waiting for.
pub fn begins() {
    notify(NotifyState::Status(""));
}

/// Sets the status text to the reason why the daemon exits. systemd keeps the text until the next start, and
/// shows it even to users who may not read the journal.
pub fn ended(reason: &str) {
    notify(NotifyState::Status(&reason.replace('\n', "; ")));
}

/// Returns the interval at which to send [`WATCHDOG`], which is half of the unit's limit. Returns `None` if
/// the unit has no watchdog.
pub fn watchdog_interval() -> Option<Duration> {
    sd_notify::watchdog_enabled().map(|limit| limit / 2)
}
