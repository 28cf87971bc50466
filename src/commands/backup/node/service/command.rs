//! Runs a command of the shell in a child process, and logs its messages.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use super::node::Node;
use crate::errors::codes::Code;

/// How long output is read after a command's end. One of its own children may keep a pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const ERROR_MAX_CHARS: usize = 500;

/// The fields of `CommandError::json` that explain a failure.
#[derive(Deserialize)]
pub(crate) struct Failure {
    id: String,
    what: String,
    cause: Vec<String>,
}

impl Failure {
    pub(crate) fn new(what: impl ToString) -> Failure {
        Failure { id: String::new(), what: what.to_string(), cause: Vec::new() }
    }

    pub(crate) fn is(&self, code: &Code) -> bool {
        self.id == code.to_string()
    }

    /// Returns the error as one short line.
    pub(crate) fn line(&self) -> String {
        let text = [std::slice::from_ref(&self.what), &self.cause[..]].concat().join(": ");
        text.replace(char::is_control, " ").chars().take(ERROR_MAX_CHARS).collect()
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::new(error)
    }
}

/// Returns a command of the shell with output in JSON. It inherits the variable that names the node.
pub(crate) fn shell(words: &[&str]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // Under the name `dkcd`, the program would be the daemon.
    command.arg0("dkc").args(words).args(["-o", "json"]);
    for name in ["DKC_INVENTORY", "WATCHDOG_PID", "WATCHDOG_USEC"] {
        command.env_remove(name);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}

/// Runs a command from [`shell`], and returns its output. Its messages are logged if it has a `label`.
///
/// It never returns while the service stops, so an interrupted command is not recorded as a failure.
pub(crate) async fn run(
    node: &Node,
    command: Command,
    label: Option<&str>,
    limit: Duration,
) -> Result<Vec<u8>, Failure> {
    if !node.is_stopping.get() {
        node.running_commands.update(|count| count + 1);
        let ended = tokio::time::timeout(limit, output_of(node, command, label)).await;
        node.running_commands.update(|count| count - 1);
        if !node.is_stopping.get() {
            return ended.map_err(|_| {
                Failure::new(format!("it took more than {}", dkc_base::units::format_time(limit)))
            })?;
        }
    }
    std::future::pending().await
}

async fn output_of(node: &Node, mut command: Command, label: Option<&str>) -> Result<Vec<u8>, Failure> {
    let mut child = command.spawn()?;
    let mut stdout = child.stdout.take().expect("it is piped");
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).split(b'\n');
    let (mut output, mut failure) = (Vec::new(), None);
    let messages = async {
        while let Ok(Some(line)) = lines.next_segment().await {
            let line = String::from_utf8_lossy(&line);
            match (serde_json::from_str::<Failure>(&line), label, line.strip_prefix("warning: ")) {
                (Ok(error), ..) => failure = Some(error),
                // Other JSON only says whether the command has changed something.
                _ if line.starts_with('{') => {}
                (_, Some(label), Some(warning)) => node.ui.warn(&format!("{label}: {warning}")),
                (_, Some(label), None) if !line.is_empty() => node.ui.say(&format!("{label}: {line}")),
                _ => {}
            }
        }
    };
    let abandoned = async {
        let _ = child.wait().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        _ = futures::future::join(messages, stdout.read_to_end(&mut output)) => {}
        () = abandoned => {}
    }
    let status = child.wait().await?;
    if status.success() {
        return Ok(output);
    }
    Err(failure.unwrap_or_else(|| Failure::new(format!("it ended with {status}"))))
}
