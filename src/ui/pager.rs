//! Pages text that is taller than the terminal. Like git, it uses `DKC_PAGER`, `PAGER` or `less`.

use std::io::Write;
use std::process::{Command, Stdio};

use dkc_base::text::for_terminal;
use dkc_inventory::planning::Screen;

use super::Ui;

/// Exit statuses with which `sh` reports that it could not start a program.
const NOT_STARTED_STATUSES: [i32; 2] = [126, 127];

impl Ui {
    /// Returns the terminal's size, if all three standard streams are terminals.
    pub fn screen(&self) -> Option<Screen> {
        let (columns, rows) = (self.columns()?.into(), super::terminal_rows()?.into());
        self.is_terminal().then_some(Screen { columns, rows })
    }

    /// Shows the text in a pager. Returns false if no pager ran and the caller must print the text.
    pub(super) fn page(&self, text: &str) -> bool {
        let named = ["DKC_PAGER", "PAGER"].into_iter().find_map(std::env::var_os);
        let pager = named.unwrap_or_else(|| "less".into());
        if pager.is_empty() || self.screen().is_none_or(|screen| screen.fits(text)) {
            return false;
        }
        let mut command = Command::new("sh");
        // These flags make `less` leave the text on the screen when it exits.
        command.env("LESS", std::env::var_os("LESS").unwrap_or_else(|| "FRX".into()));
        command.args(["-c", include_str!("pager.sh")]);
        let Ok(mut child) = command.arg(pager).stdin(Stdio::piped()).spawn() else { return false };
        if let Some(mut input) = child.stdin.take() {
            // The operator may quit the pager before it has read everything.
            let _ = input.write_all(for_terminal(text).as_bytes());
        }
        child.wait().is_ok_and(|status| !NOT_STARTED_STATUSES.contains(&status.code().unwrap_or(0)))
    }
}
