//! Asks a backup node about its service, through the slave's control socket.

use std::time::Duration;

use dkc_cluster::backup_node::{REPORT_WORD, Report, START_OVER_WORD};
use dkc_cluster::control::{ControlReply, ControlRequest};

use crate::hosts::world::{ControlClient, WorldError};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the results for the settings and secrets that the node has now. Returns `None` if the slave is no
/// backup node, or if its program is too old to be one.
pub(crate) async fn report(client: &mut ControlClient) -> Result<Option<Report>, WorldError> {
    ask(client, REPORT_WORD).await
}

/// Makes the node forget its errors, back up and greet the webhook at once. Returns whether it has accepted.
pub(crate) async fn start_over(client: &mut ControlClient) -> Result<bool, WorldError> {
    Ok(ask(client, START_OVER_WORD).await?.is_some())
}

async fn ask(client: &mut ControlClient, word: &str) -> Result<Option<Report>, WorldError> {
    Ok(match client.ask(&ControlRequest::Word { line: word.into() }, ANSWER_TIMEOUT).await? {
        ControlReply::Text(text) => serde_json::from_str(&text).unwrap_or_default(),
        _ => None,
    })
}
