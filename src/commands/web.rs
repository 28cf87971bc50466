//! `web` serves the browser interface until Ctrl-C.

use std::net::Ipv4Addr;

use tokio::net::TcpListener;

use super::help::TASKS;
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope};
use crate::web::{Forms, Launcher, Site};
use crate::words::syntax::{Mark, Shape, Syntax};

/// Show and change clusters in a browser
///
/// Prints an address on 127.0.0.1 that works once, and opens it where there is a desktop. The page uses this
/// shell's connections; passwords and new host keys are asked for here. From another machine, forward the
/// port with ssh -L. Ctrl-C ends it, and stops its operations at their next safe point.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  web\n  web --port 8040 --no-open")]
#[command(add = Syntax::new().verbs("ui").main("port", Shape::Any).search("gui browser console").mark(Mark::NotOnPage))]
pub struct Args {
    /// Port on 127.0.0.1 (default: a free one)
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Only print the address
    #[arg(long)]
    pub no_open: bool,
}

/// Returns the forms for the commands below `root`, which must be built.
pub(crate) fn forms(root: &'static clap::Command) -> Forms {
    // The first and the last task are about this machine and this shell.
    let tasks = &TASKS[1..TASKS.len() - 1];
    Forms::new(root, |verb| {
        tasks.iter().find(|(_, verbs)| verbs.iter().any(|(name, _)| *name == verb)).map(|task| task.0)
    })
}

pub(crate) async fn run(
    session: &mut Session,
    args: Args,
    root: &'static clap::Command,
) -> Result<(), CommandError> {
    let failed = |error: std::io::Error| {
        CommandError::new(&codes::WEB_PORT, format!("web: cannot listen: {error}"))
            .next("web, without --port")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port.unwrap_or(0))).await.map_err(failed)?;
    let interrupt = session.interrupt.clone();
    tokio::select! {
        logins = log_in(session) => logins?,
        () = interrupt.pressed(1) => return Ok(()),
    }
    let site = Site::new(session, listener.local_addr().map_err(failed)?.port(), forms(root));
    session.ui.say("web: open this address, which works once; Ctrl-C ends the page");
    session.ui.data_line(&site.address());
    let _launcher = (session.is_interactive && !args.no_open).then(|| Launcher::open(&site.address()));
    site.serve(listener).await;
    operation::pin_learned(session).map(drop)
}

/// Logs in to all hosts now, while the operator is still at the terminal and can answer prompts.
async fn log_in(session: &mut Session) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let hosts = inventory.hosts_of(inventory.node_names());
    let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(hosts, session.timeout()) };
    operation::observe_scope(session, scope).await.map(drop)
}
