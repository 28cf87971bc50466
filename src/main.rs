//! The executable `dkc`, which is also `dkcd`. All of its code is in the library crate.

use std::process::ExitCode;

use dkc_allocator as _;

fn main() -> ExitCode {
    dkc::main()
}
