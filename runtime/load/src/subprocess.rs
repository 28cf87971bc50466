//! Runs the load generator as a separate process, `dkcd bench-load`, which `bench` starts on a slave's host.
//! It takes the load as one JSON argument and prints the result as one line of JSON. It needs no inventory,
//! session or terminal.

use std::ffi::OsString;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use super::{Figures, Load};

/// The subcommand of `dkcd` that runs the load generator.
pub const WORD: &str = "bench-load";

/// The result of a load.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LoadResult {
    pub figures: Figures,
    /// The error of the first failed request.
    pub first_error: Option<String>,
}

/// Parses the load if the daemon's arguments are a `bench-load` command.
pub fn asked(arguments: &[OsString]) -> Option<Result<Load, serde_json::Error>> {
    let [word, load] = arguments else { return None };
    (word == WORD).then(|| serde_json::from_str(&load.to_string_lossy()))
}

/// Runs the load and prints its result. Errors go to standard error.
pub fn main(load: Result<Load, serde_json::Error>) -> ExitCode {
    let run = || -> Result<String, String> {
        let load = load.map_err(|error| format!("invalid load: {error}"))?;
        let runtime =
            tokio::runtime::Runtime::new().map_err(|error| format!("cannot start the runtime: {error}"))?;
        let ran = runtime.block_on(super::run(&load));
        let ran = ran.map_err(|error| format!("{}: {error}", load.target))?;
        serde_json::to_string(&ran).map_err(|error| error.to_string())
    };
    match run() {
        Ok(line) => {
            println!("{line}");
            ExitCode::SUCCESS
        }
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Protocol;

    #[test]
    fn a_workload_round_trips_through_one_argument() {
        let load = Load {
            removes: false,
            is_skewed: true,
            has_random_values: false,
            target: "127.0.0.1:11211".into(),
            protocol: Protocol::Memcache,
            clients: 3,
            pipeline: 2,
            value_bytes: 100,
            keys: 7,
            read_percent: 50,
            keys_per_read: 4,
            is_fill: false,
            duration: Duration::from_millis(1500),
        };
        let args = |args: &[&str]| -> Vec<OsString> { args.iter().map(OsString::from).collect() };
        let text = serde_json::to_string(&load).unwrap();
        let read = asked(&args(&[WORD, &text])).expect("asked for").expect("as it was written");
        assert_eq!(read, load);
        assert!(asked(&args(&[WORD, "{"])).is_some_and(|load| load.is_err()));
        for other in [&["run", "--dir"][..], &[WORD], &[]] {
            assert!(asked(&args(other)).is_none(), "{other:?}");
        }
    }
}
