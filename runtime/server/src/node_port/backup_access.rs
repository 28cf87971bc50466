//! Answers the control requests of a backup node at the node port.
//!
//! *Invariant:* a request is refused unless [`is_allowed`] lists it. No listed request changes a key, the
//! members or the cluster's role, or returns a token or the server's configuration.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use dkc_cluster::backup_node::CONSUMER_PREFIX;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::feed::{ConsumerKind, FeedRequest};
use dkc_cluster::wire::{Frame, Kind};
use dkc_net::remote_control::{REQUESTS_MAX, Remainders};
use dkc_net::{Connection, Sender};
use dkc_node::control::Handler;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The handler of the control socket. It owns the server, and exists only after the node port has opened.
pub(crate) type LateHandler = Arc<OnceLock<Weak<dyn Handler>>>;

/// The state of one backup node's connection.
pub(crate) struct BackupAccess {
    handler: LateHandler,
    sender: Sender,
    turns: Arc<Semaphore>,
    remainders: Mutex<Remainders>,
}

impl BackupAccess {
    /// Returns `None` unless the peer has a backup node's certificate.
    pub(crate) fn of(connection: &Connection, handler: &LateHandler) -> Option<Arc<BackupAccess>> {
        connection.is_of_backup_node().then(|| {
            Arc::new(BackupAccess {
                handler: handler.clone(),
                sender: connection.sender.clone(),
                turns: Arc::new(Semaphore::new(REQUESTS_MAX)),
                remainders: Mutex::default(),
            })
        })
    }

    /// Answers in another task, so that the connection's task keeps answering pings.
    pub(crate) fn take(self: Arc<Self>, frame: Frame) {
        let Ok(turn) = self.turns.clone().try_acquire_owned() else {
            return self.sender.close("too many control requests at once");
        };
        dkc_platform::task::spawn(async move {
            let part = self.part_for(&frame.body).await;
            self.sender.ready().await;
            drop(turn);
            if let Err(error) = self.sender.send(Kind::PeerAnswer, frame.id, frame.group, &part) {
                self.sender.close(&error.to_string());
            }
        });
    }

    async fn part_for(&self, body: &[u8]) -> Vec<u8> {
        let next = self.remainders.lock().next_part(body);
        if let Some(part) = next {
            return part;
        }
        let line = self.reply_to(body).await.to_json().unwrap_or_default();
        self.remainders.lock().first_part(Bytes::from(line))
    }

    async fn reply_to(&self, body: &[u8]) -> ControlReply {
        let request = std::str::from_utf8(body).ok().and_then(|line| ControlRequest::from_json(line).ok());
        let Some(request) = request.filter(is_allowed) else {
            return ControlReply::refusal(NOT_ALLOWED);
        };
        let Some(handler) = self.handler.get().and_then(Weak::upgrade) else {
            return ControlReply::refusal(NOT_RUNNING);
        };
        let mut reply = handler.handle(request).await;
        if let ControlReply::Status(status) = &mut reply {
            status.config_in_use = None;
        }
        reply
    }
}

const NOT_ALLOWED: &str = "a backup node may not make this request";
const NOT_RUNNING: &str = "this server is starting or stopping";

fn is_allowed(request: &ControlRequest) -> bool {
    match request {
        ControlRequest::Status { .. }
        | ControlRequest::Ring
        | ControlRequest::Meta
        | ControlRequest::Metrics
        | ControlRequest::Workers
        | ControlRequest::Figures
        | ControlRequest::FirstStart
        | ControlRequest::Cut { .. }
        | ControlRequest::CutPage { .. }
        | ControlRequest::EndCut { .. }
        | ControlRequest::BackupDone { .. } => true,
        ControlRequest::Feed { request } => {
            FeedRequest::of_control_with_history(request).is_some_and(|(feed, _)| is_allowed_in_feed(&feed))
        }
        _ => false,
    }
}

/// A backup node speaks only for backups, so it cannot hide the lag of a standby.
fn is_allowed_in_feed(request: &FeedRequest) -> bool {
    match request {
        FeedRequest::Mark(None)
        | FeedRequest::ChangesIn(..)
        | FeedRequest::SnapshotPosition(_)
        | FeedRequest::OpenCopy(_)
        | FeedRequest::Copy(..) => true,
        FeedRequest::Mark(Some(report)) => {
            report.kind == ConsumerKind::Backup && report.name.starts_with(CONSUMER_PREFIX)
        }
        FeedRequest::Forget(name) | FeedRequest::ReportCheck(name, _) => name.starts_with(CONSUMER_PREFIX),
        _ => false,
    }
}
