//! Shows the progress of large file transfers to and from hosts. Small transfers finish too quickly to need
//! it.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Format, Progress, Ui, numbers};

/// Smaller files show no progress.
const LARGE_BYTES: usize = 8 * 1024 * 1024;

/// A progress display with one line or bar for each host.
pub struct Transfers {
    progress: Box<dyn Progress>,
}

impl Transfers {
    pub fn new(ui: &Ui, format: Option<Format>) -> Transfers {
        Transfers { progress: ui.progress(format) }
    }

    /// Runs one transfer and shows its progress. The transfer calls its argument with the bytes done and the
    /// total.
    pub async fn show<T, E>(
        &self,
        host: &str,
        transfer: impl AsyncFnOnce(&(dyn Fn(usize, usize) + Send + Sync)) -> Result<T, E>,
    ) -> Result<T, E> {
        let is_started = AtomicBool::new(false);
        let on_bytes = |done: usize, all: usize| {
            if all < LARGE_BYTES {
                return;
            }
            if !is_started.swap(true, Ordering::Relaxed) {
                self.progress.begin(host, 100);
            }
            let text = format!("%, {} of {}", numbers::bytes(done as u64), numbers::bytes(all as u64));
            self.progress.advance(host, (done as u64).saturating_mul(100) / all as u64, &text);
        };
        let result = transfer(&on_bytes).await;
        if is_started.into_inner() {
            self.progress.end(host, "transferred", result.is_ok());
        }
        result
    }
}
