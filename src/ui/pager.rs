//! Text that is taller than the terminal goes through `DKC_PAGER`, `PAGER` or `less`, as with git.

use std::io::Write;
use std::process::{Command, Stdio};

use dkc_inventory::plan::Screen;

use super::{Ui, escape};

/// Of `sh`, for a program that it cannot start.
const NOT_STARTED: [i32; 2] = [126, 127];

impl Ui {
    /// The size of the terminal, if a person reads all output there.
    pub fn screen(&self) -> Option<Screen> {
        let (columns, rows) = (self.columns()?.into(), super::terminal_rows()?.into());
        self.is_terminal().then_some(Screen { columns, rows })
    }

    /// False if the text is still to be printed.
    pub(super) fn page(&self, text: &str) -> bool {
        let named = ["DKC_PAGER", "PAGER"].into_iter().find_map(std::env::var_os);
        let pager = named.unwrap_or_else(|| "less".into());
        if pager.is_empty() || self.screen().is_none_or(|screen| screen.fits(text)) {
            return false;
        }
        let mut command = Command::new("sh");
        // The text stays on the screen afterwards.
        command.env("LESS", std::env::var_os("LESS").unwrap_or_else(|| "FRX".into()));
        command.args(["-c", r#"trap : INT; command -v "${0%% *}" >/dev/null || exit 127; eval "$0""#]);
        let Ok(mut child) = command.arg(pager).stdin(Stdio::piped()).spawn() else { return false };
        if let Some(mut input) = child.stdin.take() {
            // A reader may leave before the end.
            let _ = input.write_all(escape::for_terminal(text).as_bytes());
        }
        child.wait().is_ok_and(|status| !NOT_STARTED.contains(&status.code().unwrap_or(0)))
    }
}
