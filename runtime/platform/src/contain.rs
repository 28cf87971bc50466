//! Catches panics in the few places where they must not end the process: applying a tablet's log entry,
//! reading from a tablet and evaluating a script. The panic hook in `crash.rs` asks this module whether the
//! thread is in one of those places.
//!
//! *Invariant:* a caller of `catch` discards or reloads everything that the failed work may have changed.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};

/// The panic's message appears in `status`, so it is cut to this length. The log has all of it.
const MESSAGE_MAX_CHARS: usize = 200;

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    static CAUGHT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work` and returns the message of its panic, if it panics. That includes a panic which `work` has
/// caught itself, as Lua's `pcall` does. The simulation catches nothing, because a panic must fail its run.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    if cfg!(feature = "simulation") {
        return Ok(work());
    }
    let was_catching = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    match (CAUGHT.take(), result) {
        (None, Ok(value)) => Ok(value),
        (message, _) => Err(message.unwrap_or_else(|| "panicked".into())),
    }
}

/// Records a panic for the `catch` that is running on this thread. Returns false if none is.
pub fn record(message: &str) -> bool {
    if IS_CATCHING.get() {
        let line = message.chars().map(|letter| if letter.is_control() { ' ' } else { letter });
        CAUGHT.with_borrow_mut(|caught| {
            caught.get_or_insert_with(|| line.take(MESSAGE_MAX_CHARS).collect());
        });
    }
    IS_CATCHING.get()
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[test]
    fn only_a_panic_inside_catch_is_contained() {
        assert!(!record("before"));
        assert_eq!(catch(|| 7), Ok(7));
        assert!(catch(|| panic::resume_unwind(Box::new(()))).is_err());
        assert_eq!(catch(|| assert!(record("swallowed\nby pcall"))), Err("swallowed by pcall".into()));
        assert!(!record("after"));
        assert_eq!(catch(|| 8), Ok(8));
    }
}
