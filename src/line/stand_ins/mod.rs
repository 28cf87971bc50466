//! Emulates the client that Compose files expect in an image of Redis. The image links `redis-cli` and
//! `valkey-cli` to dkc, which looks at the name under which it was started.

mod redis_cli;

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::ExitCode;

const SHELL: &str = "/bin/sh";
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

/// Emulates the client if the arguments name it. The image's entry point is dkc, so there the first argument
/// may also name the client, or the image's shell.
pub(crate) fn run_if_named(arguments: &[OsString]) -> Option<ExitCode> {
    let name = |place: usize| Path::new(arguments.get(place)?).file_name()?.to_str();
    let is_in_image = super::cli::is_in_image();
    if is_in_image && name(1) == Some("sh") {
        eprintln!("cannot run {SHELL}: {}", std::process::Command::new(SHELL).args(&arguments[2..]).exec());
        return Some(ExitCode::FAILURE);
    }
    let is_client = |place: &usize| name(*place).is_some_and(|it| CLIENT_NAMES.contains(&it));
    let place = [0].into_iter().chain(is_in_image.then_some(1)).find(is_client)?;
    let words = Vec::from_iter(arguments[place + 1..].iter().map(|word| word.to_string_lossy().into_owned()));
    let Finished { output, status } =
        redis_cli::run(&words, std::io::IsTerminal::is_terminal(&std::io::stdout()));
    // A reader such as `grep -q` may have left.
    let _ = std::io::stdout().write_all(&output);
    Some(status.into())
}
