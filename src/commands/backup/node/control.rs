//! Asks a backup node about its service, through the slave's control socket.

use std::time::Duration;

use dkc_cluster::backup_node::Report;
use dkc_cluster::control::{ControlReply, ControlRequest};

use crate::hosts::fleet::{ControlClient, HostError};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the results for the settings and secrets that the node has now. Returns `None` if the slave is no
/// backup node, or if its program is too old to be one.
pub(crate) async fn report(client: &mut ControlClient) -> Result<Option<Report>, HostError> {
    Ok(match client.ask(&ControlRequest::BackupReport, ANSWER_TIMEOUT).await? {
        ControlReply::BackupReport(report) => report.map(|report| *report),
        _ => None,
    })
}

/// Describes the stored backups that the node has lost, if it has and answers.
pub(crate) async fn loss(client: &mut ControlClient) -> Option<String> {
    client.ask(&ControlRequest::Figures, ANSWER_TIMEOUT).await.ok()?.into_figures()?.backup_findings?.loss
}

/// Makes the node forget its errors and losses, back up and greet the webhook at once. Returns its reason if
/// it refuses.
pub(crate) async fn start_over(client: &mut ControlClient) -> Result<Option<String>, HostError> {
    Ok(match client.ask(&ControlRequest::BackupStartOver, ANSWER_TIMEOUT).await? {
        ControlReply::Error { message, .. } => Some(message),
        _ => None,
    })
}
