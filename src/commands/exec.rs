//! `exec` runs one program on several hosts. Arguments are passed verbatim, so no remote shell interprets
//! them.

use std::time::Duration;

use dkc_base::ids::HostAddress;
use serde::Serialize;

use crate::error::{CommandError, codes};
use crate::operation;
use crate::session::Session;
use crate::ui::{Format, Listing};
use crate::world::{Host, Input, Output, Script};

/// Default time limit. `exec` is meant for short commands, and longer ones belong in a login session on the
/// host.
const EXEC_TIMEOUT: Duration = Duration::from_secs(60);
/// Shell script that executes its arguments verbatim.
const EXEC: &str = r#"exec "$@""#;

/// Run a program on hosts
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  exec 10.0.0.10 -- uptime\n  exec @rack1 c0/2 -- df -h /var/lib/dkc")]
pub struct Args {
    /// HOST, @GROUP, CLUSTER or CLUSTER/NO
    #[arg(required = true, value_name = "SELECTOR", add = crate::complete::selectors())]
    pub selectors: Vec<String>,
    /// The program and its arguments, after --
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub program: Vec<String>,
}

#[derive(Serialize)]
struct ExecResult {
    host: String,
    status: Option<i32>,
    stdout: String,
    stderr: String,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let limit = session.settings.timeout.unwrap_or(EXEC_TIMEOUT);
    let arguments: Vec<&str> = args.program.iter().map(String::as_str).collect();
    let execute = async |host: Host| {
        let script =
            Script { what: "the program", text: EXEC, arguments: &arguments, input: Input::Nothing, limit };
        host.run(script).await
    };
    let mut answers = operation::on_each_host(session, &inventory, &args.selectors, execute).await?;
    let mut listing = Listing::new(&["host", "status", "output"]);
    for (host, output) in std::mem::take(&mut answers.said) {
        let ended = ended(&host, output);
        if ended.status != Some(0) {
            answers.failures.push(format!("{host}: exit status {}", ended.status.unwrap_or(-1)));
        }
        if session.settings.output.is_none() {
            print_lines(session, &ended);
        }
        listing.push(
            vec![ended.host.clone(), ended.status.unwrap_or(-1).to_string(), ended.stdout.clone()],
            ended,
        );
    }
    if session.settings.output.is_some() {
        session.show(Format::Table, &listing);
    }
    answers.ended("exec", &codes::EXEC_FAILED)
}

fn ended(host: &HostAddress, output: Output) -> ExecResult {
    ExecResult {
        host: host.to_string(),
        status: Some(output.status),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Prints the output with the host before each line, so that lines can be attributed and sorted.
fn print_lines(session: &Session, ended: &ExecResult) {
    ended.stdout.lines().for_each(|line| session.ui.data_line(&format!("{}: {line}", ended.host)));
    ended.stderr.lines().for_each(|line| session.ui.say(&format!("{}: {line}", ended.host)));
}
