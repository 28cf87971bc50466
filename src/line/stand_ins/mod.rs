//! Emulates the programs that Compose files expect in an image of Redis. The image links `redis-cli`,
//! `valkey-cli` and `sh` to dkc, which looks at the name under which it was started.

mod redis_cli;
mod shell;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

const CLIENT_NAMES: [&str; 2] = ["redis-cli", "valkey-cli"];

/// The standard output and the exit status of an emulated program.
#[derive(Debug, PartialEq, Eq)]
struct Finished {
    output: Vec<u8>,
    status: u8,
}

impl Finished {
    fn failure(status: u8, message: &str) -> Finished {
        eprintln!("{message}");
        Finished { output: Vec::new(), status }
    }
}

/// Emulates the program that the arguments name, if any. `sh` may also be the first argument, because the
/// image's entry point is dkc.
pub(crate) fn run_if_named(arguments: &[OsString]) -> Option<ExitCode> {
    let name = |place: usize| Path::new(arguments.get(place)?).file_name()?.to_str();
    let is_stand_in = |place: &usize| name(*place).is_some_and(|it| it == "sh" || CLIENT_NAMES.contains(&it));
    let place = [0].into_iter().chain(super::cli::is_in_image().then_some(1)).find(is_stand_in)?;
    let words = Vec::from_iter(arguments[place + 1..].iter().map(|word| word.to_string_lossy().into_owned()));
    let Finished { output, status } = if name(place) == Some("sh") {
        shell::run(&words)
    } else {
        redis_cli::run(&words, std::io::IsTerminal::is_terminal(&std::io::stdout()))
    };
    // A reader such as `grep -q` may have left.
    let _ = std::io::stdout().write_all(&output);
    Some(status.into())
}
