//! Reads a cluster's change feed through any of its servers, for `backup follow` and `data watch`.

use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName, Namespace};
use dkc_cluster::control::{ControlReply, ControlRequest, FeedHistoryId};
use dkc_cluster::feed::{
    ChangeCursor, ChangesRequest, ConsumerReport, EntryChanges, FeedPosition, FeedReply, FeedRequest, Marker,
    marker_interval,
};
use dkc_kv::change::ChangeForm;
use dkc_platform::retry::Retry;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::ControlClient;
use crate::hosts::observe;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// Failures are reported only after this many in a row, because every election causes a few.
const QUIET_FAILURES: u32 = 10;

/// A client that retries every request until a server answers it or the operator interrupts.
pub(crate) struct FeedClient<'s> {
    session: &'s Session,
    cluster: &'s ClusterName,
    client: Option<ControlClient>,
    /// Selects the server for the next connection.
    next_server: usize,
    /// The id that the inventory had for the cluster at the last connection. `recover` changes it.
    cluster_id: Option<ClusterId>,
}

/// A position in the feed, with the history that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub position: FeedPosition,
    /// `None` if the position was saved without a history. It is then accepted in any history.
    pub history: Option<FeedHistoryId>,
}

impl Checkpoint {
    pub(crate) fn to_word(&self) -> String {
        let history = self.history.map(|id| format!(".{}", id.to_word()));
        self.position.to_word() + &history.unwrap_or_default()
    }

    pub(crate) fn of_word(word: &str) -> Option<Checkpoint> {
        let (position, history) = match word.split_once('.') {
            Some((position, history)) => (position, Some(FeedHistoryId::of_word(history)?)),
            None => (word, None),
        };
        Some(Checkpoint { position: FeedPosition::of_word(position)?, history })
    }
}

/// A new marker.
pub(crate) struct NewMarker {
    pub marker: Marker,
    pub history: Option<FeedHistoryId>,
    /// The time to wait for the next marker.
    pub interval: Duration,
}

/// The changes between two positions, page by page, and the history that the cluster must have.
pub(crate) struct Pages(Option<ChangesRequest>, Option<FeedHistoryId>);

pub(crate) enum Page {
    /// Changes that come after the first position.
    Changes(Vec<EntryChanges>),
    End,
    /// The servers no longer have all the changes.
    Gap,
}

impl Pages {
    pub(crate) fn between(from: &Checkpoint, to: &Checkpoint, namespace: Option<&Namespace>) -> Pages {
        let request = ChangesRequest {
            from: from.position.clone(),
            to: to.position.clone(),
            cursor: None,
            namespace: namespace.cloned(),
        };
        Pages((from != to).then_some(request), from.history.or(to.history))
    }

    fn advance(&mut self, next: Option<ChangeCursor>) {
        self.0 = self
            .0
            .take()
            .filter(|_| next.is_some())
            .map(|request| ChangesRequest { cursor: next, ..request });
    }
}

impl<'s> FeedClient<'s> {
    pub(crate) fn new(session: &'s Session, cluster: &'s ClusterName) -> FeedClient<'s> {
        FeedClient { session, cluster, client: None, next_server: 0, cluster_id: None }
    }

    /// Returns the id of the cluster that gave the last reply.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    pub(crate) async fn mark(&mut self, report: Option<ConsumerReport>) -> Result<NewMarker, CommandError> {
        match self.request(&FeedRequest::Mark(report), None).await? {
            (FeedReply::Marker(marker, pause_ms), history) => {
                Ok(NewMarker { marker, history, interval: marker_interval(pause_ms) })
            }
            (other, _) => Err(self.refusal_error(other)),
        }
    }

    /// Returns the next page. The caller must check the changes that it needs for a `gap_cause`.
    pub(crate) async fn next_page(
        &mut self,
        pages: &mut Pages,
        form: ChangeForm,
    ) -> Result<Page, CommandError> {
        let Some(request) = pages.0.clone() else { return Ok(Page::End) };
        let from = request.from.clone();
        if !request.to.is_at_least(&from) {
            return Ok(Page::Gap);
        }
        match self.request(&FeedRequest::ChangesIn(form, request), pages.1).await?.0 {
            FeedReply::Changes(entries, next) => {
                pages.advance(next);
                let later = |entry: EntryChanges| EntryChanges {
                    tablet: entry.tablet,
                    index: entry.index,
                    changes: from.later_changes(entry),
                };
                Ok(Page::Changes(
                    entries.into_iter().map(later).filter(|entry| !entry.changes.is_empty()).collect(),
                ))
            }
            FeedReply::Gap => Ok(Page::Gap),
            other => Err(self.refusal_error(other)),
        }
    }

    async fn request(
        &mut self,
        request: &FeedRequest,
        history: Option<FeedHistoryId>,
    ) -> Result<(FeedReply, Option<FeedHistoryId>), CommandError> {
        let request = history.map_or_else(|| request.to_control(), |id| request.to_control_with_history(id));
        let (session, mut failures) = (self.session, 0);
        let mut retry = Retry::unlimited(RETRY_PAUSE)
            .with_backoff(|pause| (pause + RETRY_PAUSE).min(RETRY_PAUSE * QUIET_FAILURES));
        loop {
            let reply = tokio::select! {
                () = session.interrupt.pressed(1) => return Err(CommandError::new(&codes::INTERRUPTED, "interrupted")),
                reply = self.request_once(&request) => reply?,
            };
            let reason = match reply.map(FeedReply::of_control_with_history) {
                Ok((FeedReply::Unavailable(reason), _)) | Err(reason) => reason,
                Ok(reply) => {
                    if failures >= QUIET_FAILURES {
                        session.ui.say(&format!("{} answers again", self.cluster));
                    }
                    return Ok(reply);
                }
            };
            (self.client, failures) = (None, failures + 1);
            if failures == QUIET_FAILURES {
                session.ui.warn(&format!(
                    "cannot read the changes of {}, and will keep trying: {reason}",
                    self.cluster
                ));
            }
            retry.sleep().await;
        }
    }

    /// Makes one attempt. The inner error says why no reply came. The inventory is read again for every
    /// connection, because servers may have been replaced.
    pub(crate) async fn request_once(
        &mut self,
        request: &ControlRequest,
    ) -> Result<Result<ControlReply, String>, CommandError> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                let inventory = self.session.inventory()?;
                let nodes = operation::cluster_servers("follow", &inventory, self.cluster)?;
                let Some(node) = nodes.iter().cycle().nth(self.next_server) else {
                    return Ok(Err("it has no servers".into()));
                };
                self.cluster_id = inventory.clusters.get(self.cluster).map(|cluster| cluster.id);
                self.next_server = (self.next_server + 1) % nodes.len();
                let open = async {
                    let (host, dir) = observe::home_of(&self.session.fleet, &inventory, node).await?;
                    host.control(&dir).await
                };
                match open.await {
                    Ok(client) => client,
                    Err(error) => return Ok(Err(error.to_string())),
                }
            }
        };
        let reply = client.ask(request, ANSWER_TIMEOUT).await;
        self.client = reply.is_ok().then_some(client);
        Ok(reply.map_err(|error| error.to_string()))
    }

    fn refusal_error(&self, reply: FeedReply) -> CommandError {
        CommandError::new(&codes::DATA_REFUSED, format!("cannot read the changes of {}", self.cluster))
            .cause(reply.into_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_keeps_its_history_id_and_equal_positions_of_two_histories_need_a_request() {
        let encoded = ["AQAA_38J", "AQAA_38J.0000000000000007", "AQAA_38J.00000000000000f8"];
        let [released, first, second] = encoded.map(|word| Checkpoint::of_word(word).unwrap());
        assert_eq!([&released, &first, &second].map(Checkpoint::to_word), encoded);
        assert_eq!((released.history, first.history), (None, Some(FeedHistoryId(7))));
        assert_eq!(
            ["AQAA_38J.", "AQAA_38J.07", ".0000000000000007"].map(Checkpoint::of_word),
            [None, None, None]
        );

        assert!(Pages::between(&first, &first, None).0.is_none());
        let pages = Pages::between(&first, &second, None);
        assert_eq!((pages.0.is_some(), pages.1), (true, first.history));
    }
}
