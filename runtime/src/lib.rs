//! The daemon `dkcd`.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation does not start processes"))]

pub mod before_start;
pub mod cli;
#[cfg(not(feature = "simulation"))]
pub mod join;
mod released;
mod start;
pub mod supervise;

#[doc(hidden)]
pub use released::*;

/// Runs `dkcd` with the arguments after the program's name.
pub fn main_from(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    dkc_platform::names::keep_to_files();
    #[cfg(not(feature = "simulation"))]
    dkc_platform::crash::report_panics();
    cli::run(arguments)
}
