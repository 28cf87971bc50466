//! `exec` runs one program on several hosts. Arguments are passed verbatim, so no remote shell interprets
//! them.

use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;
use serde::Serialize;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{Host, Output, Script};
use crate::ui::{Listing, numbers};
use crate::words::arguments::Secret;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::SelectorMatches;

/// Default time limit. `exec` is meant for short commands, and longer ones belong in a login session on the
/// host.
const EXEC_TIMEOUT: Duration = Duration::from_secs(60);
/// Shell script that executes its arguments verbatim.
const EXEC: &str = r#"exec "$@""#;

/// Run a program on hosts
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  exec 10.0.0.10 -- uptime\n  exec @rack1 c0/2 -- df -h /var/lib/dkc")]
#[command(add = Syntax::new().verbs("ssh run").mark(Mark::Disruptive).search("shell login").mark(Mark::NotOnPage))]
pub struct Args {
    /// Hosts, groups, clusters, servers or slaves
    #[arg(required = true, value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    /// The program and its arguments, after --
    #[arg(last = true, required = true, value_name = "PROGRAM", add = Secret::ProgramArguments)]
    pub program: Vec<String>,
}

#[derive(Serialize)]
struct ExecResult {
    host: String,
    status: i32,
    stdout: String,
    stderr: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    if session.is_interactive && super::maintenance::takes_host_down(&args.program) {
        confirm_outage(session, &inventory, &args.selectors)?;
    }
    let limit = session.settings.timeout.unwrap_or(EXEC_TIMEOUT);
    let arguments: Vec<&str> = args.program.iter().map(String::as_str).collect();
    let execute = async |host: Host| {
        let script = Script::new("the program", EXEC, &arguments, limit);
        host.run(script).await
    };
    let mut answers = operation::on_each_host(session, &inventory, &args.selectors, execute).await?;
    let mut listing = Listing::new(&["host", "status", "output"]);
    for (host, output) in std::mem::take(&mut answers.said) {
        let ended = exec_result(&host, output);
        if ended.status != 0 {
            answers.failures.push(format!("{host}: exit status {}", ended.status));
        }
        if session.settings.output.is_none() {
            print_lines(session, &ended);
        }
        listing.add(&ended, &[("output", &ended.stdout)]);
    }
    session.show_if_requested(&listing);
    answers.ended("exec", &codes::EXEC_FAILED)
}

/// Asks before hosts with nodes go down together. A script keeps doing so without a question.
fn confirm_outage(
    session: &Session,
    inventory: &Inventory,
    selectors: &[String],
) -> Result<(), CommandError> {
    let hosts = SelectorMatches::parse(session.resolver(inventory), selectors, None)?.all_hosts(inventory);
    let nodes = hosts.iter().flat_map(|host| inventory.nodes_on(host)).count();
    if nodes == 0 {
        return Ok(());
    }
    let alternative = format!("maintenance reboot {}", selectors.join(" "));
    session.ui.warn(&format!(
        "this stops {} at once; `{alternative}` keeps the cluster serving",
        numbers::count(nodes, "node")
    ));
    session.confirm("Run it anyway?")
}

fn exec_result(host: &HostAddress, output: Output) -> ExecResult {
    ExecResult {
        host: host.to_string(),
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Prints the output with the host before each line, so that lines can be attributed and sorted.
fn print_lines(session: &Session, ended: &ExecResult) {
    ended.stdout.lines().for_each(|line| session.ui.data_line(&format!("{}: {line}", ended.host)));
    ended.stderr.lines().for_each(|line| session.ui.say(&format!("{}: {line}", ended.host)));
}
