//! Runs the service of a backup node, as `dkc daemon backup-service`. The slave starts it, copies its
//! messages to the node's log, and replaces it when the settings or secrets change.
//!
//! The service only decides and records. Each job is an ordinary command of the shell in a child process, so
//! a place that hangs or a job that crashes does not stop the watching.

pub(crate) mod audit;
mod command;
mod jobs;
mod lifetime;
mod monitor;
mod node;
pub(crate) mod schedule;
mod state;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use dkc_cluster::backup_node::{NODE_DIR_VARIABLE, STATE_DIR};
use dkc_platform::retry::Retry;
use tokio::signal::unix::{SignalKind, signal};

use self::node::Node;
use crate::interrupt::Interrupt;
use crate::ui::Ui;

/// The time that running commands get to end. It is shorter than the slave's wait for the service.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn main() -> ExitCode {
    let ui = Ui::new(Interrupt::default(), true);
    match run(&ui) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The slave reports the last line.
            ui.say(&error.to_string().replace('\n', " "));
            ExitCode::FAILURE
        }
    }
}

fn run(ui: &Ui) -> io::Result<()> {
    let dir = std::env::var_os(NODE_DIR_VARIABLE).map(PathBuf::from);
    let dir = dir.ok_or_else(|| io::Error::other("only a backup node starts this service"))?;
    lifetime::begin(&dir.join(STATE_DIR))
        .map_err(|error| io::Error::other(format!("it cannot start in {STATE_DIR}: {error}")))?;
    let node = Node::load(dir, ui.clone())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        let work = async { tokio::join!(jobs::run(&node), jobs::follow(&node), monitor::run(&node)) };
        tokio::select! {
            biased;
            stopped = stop_on_request(&node) => stopped,
            _ = work => Ok(()),
        }
    });
    // A thread may still be reading the standard input or posting.
    runtime.shutdown_background();
    ended
}

async fn stop_on_request(node: &Node) -> io::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminated.recv() => {}
        () = lifetime::until_dismissed() => {}
    }
    node.is_stopping.set(true);
    lifetime::terminate_group();
    let mut retry = Retry::within(STOP_TIMEOUT, STOP_POLL_INTERVAL);
    while node.running_commands.get() > 0 && retry.pause().await {}
    Ok(())
}
