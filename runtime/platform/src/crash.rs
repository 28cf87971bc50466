//! Handles panics by printing a report and ending the process, unless [`crate::contain`] catches the panic.
//!
//! The deployed program has no symbols, so the report names the program and its load address. `dkc symbolize`
//! needs both to resolve functions and lines, using the program that deployed it.

use std::backtrace::Backtrace;
use std::io::{Write, stderr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, panic, process};

/// Prefix of the line that names the program and its load address.
pub const PROGRAM_LINE: &str = "program ";
/// The text between the program's path and its load address.
pub const LOADED_AT: &str = " loaded at ";

/// Only this many caught panics print their stack, because a client can repeat a read that panics.
const CAUGHT_STACKS_MAX: u64 = 16;

/// Installs the panic hook.
pub fn report_panics() {
    let release = env!("CARGO_PKG_VERSION");
    let caught = AtomicU64::new(0);
    panic::set_hook(Box::new(move |info| {
        if crate::contain::record(&info.to_string()) {
            let has_stack = caught.fetch_add(1, Ordering::Relaxed) < CAUGHT_STACKS_MAX;
            let stack = if has_stack { report() } else { String::new() };
            let _ = write!(stderr(), "dkcd {release}: {info}\n{stack}");
            return;
        }
        // Ignore errors, because standard error may be a file on a full disk.
        let _ = write!(stderr(), "dkcd {release}: {info}\n{}", report());
        // A daemon whose invariant broke must not go on. Unwinding would only end the thread.
        process::abort();
    }));
}

/// Returns the program's path and load address, followed by the current stack. Without symbols, the stack has
/// only addresses.
pub fn report() -> String {
    let program = fs::read_link("/proc/self/exe").unwrap_or_default();
    let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let base = load_address(&maps, &program.to_string_lossy()).unwrap_or_default();
    let stack = Backtrace::force_capture();
    format!("{PROGRAM_LINE}{}{LOADED_AT}{base:#x}\n{stack:#}\n", program.display())
}

/// Returns the address at which the first page of the program's file is mapped.
fn load_address(maps: &str, program: &str) -> Option<u64> {
    let line = maps.lines().find(|line| line.ends_with(program) && line.contains(" 00000000 "))?;
    u64::from_str_radix(line.split('-').next()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_address_is_that_of_the_first_page_of_the_program() {
        let maps = "55d0c0000000-55d0c0001000 rw-p 00000000 00:00 0                          [heap]\n\
                    7f8000000000-7f8000200000 r--p 00000000 08:01 42                         /r/bin/ab/dkc\n\
                    7f8000200000-7f8000900000 r-xp 00200000 08:01 42                         /r/bin/ab/dkc\n";
        assert_eq!(load_address(maps, "/r/bin/ab/dkc"), Some(0x7f80_0000_0000));
        assert_eq!(load_address(maps, "/r/bin/cd/dkc"), None);
    }

    #[test]
    fn a_report_names_the_program() {
        let own = std::env::current_exe().unwrap();
        assert!(report().starts_with(&format!("{PROGRAM_LINE}{}{LOADED_AT}0x", own.display())));
    }
}
