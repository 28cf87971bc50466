//! `data watch` prints the change feed of a namespace.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::feed::Marker;
use dkc_cluster::layout::{LayoutRecord, Phase};
use dkc_inventory::twins::MovedNamespace;
use dkc_kv::change::{Change, ChangeForm, Edit};
use serde_json::json;
use tokio::time::Instant;

use super::server::Server;
use crate::errors::{CommandError, codes};
use crate::execution::feed_client::{Checkpoint, FeedClient, NewMarker, Page, Pages};
use crate::execution::session::Session;
use crate::words::moment;
use dkc_archive::Selection;
use dkc_archive::continuous::events::event;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Each line is a JSON object whose event is set, update, delete, flush or marker. The changes of one key \
                        are in order. At a marker, the lines so far add up to a state that the cluster really had. A value \
                        that was replaced again before the next marker may be left out.\n\n\
                        To continue later, pass the position of the last marker that you have processed to --from. The \
                        servers keep recent changes in memory only, so the command fails if it was away for too long.\n\n\
                        EXAMPLES\n  data watch -n c0 --namespace app --prefix user:\n  data watch -n c0 --from AQAA_38J --once"
)]
pub struct Args {
    /// Start after the marker with this position (default: now)
    #[arg(long, value_name = "POSITION", value_parser = parse_position)]
    from: Option<Checkpoint>,
    /// Only keys with this prefix; repeatable
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
    /// Exit after the first marker
    #[arg(long)]
    once: bool,
}

fn parse_position(word: &str) -> Result<Checkpoint, String> {
    let position = Checkpoint::of_word(word.trim().trim_matches('"'));
    position.ok_or_else(|| "expected the position of a marker that data watch has printed".into())
}

/// Watches until the operator interrupts, which is no error.
pub(crate) async fn run(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    args: Args,
) -> Result<(), CommandError> {
    let is_once = args.once;
    let twin = serving_twin(session, cluster, namespace).await;
    let namespace = twin.as_ref().unwrap_or(namespace);
    let ended = watch(session, cluster, namespace, args).await;
    if is_once { ended } else { ended.or_else(CommandError::ignore_interruption) }
}

/// Returns the twin to which the namespace has moved, if a server reports one.
async fn serving_twin(session: &Session, cluster: &ClusterName, namespace: &Namespace) -> Option<Namespace> {
    let mut server = Server::find(session, cluster.clone(), namespace.clone()).await.ok()?;
    server.serving_namespace().await.ok().filter(|serving| serving != namespace)
}

/// Fails if the namespace has switched its layout between two markers. The feed has the application's earlier
/// changes under the old name, and only the writes of the copy under the new name.
async fn check_no_switch(
    feed: &mut FeedClient<'_>,
    cluster: &ClusterName,
    namespace: &Namespace,
    (from, to): (&Checkpoint, &Checkpoint),
) -> Result<(), CommandError> {
    let mut pages = Pages::between(from, to, Some(&LayoutRecord::key().namespace));
    loop {
        let entries = match feed.next_page(&mut pages, ChangeForm::Full).await? {
            Page::Changes(entries) => entries,
            Page::End => return Ok(()),
            Page::Gap => return Err(gap_error(cluster, GAP_CAUSES)),
        };
        for change in entries.into_iter().flat_map(|entry| entry.changes) {
            if let Change::Key(_, Edit::String(_, stored)) = change
                && let Ok(LayoutRecord { change: Some(change), .. }) = LayoutRecord::decode(&stored)
                && matches!(change.phase, Phase::CleaningUp | Phase::Done)
                && MovedNamespace::from(&change).twins().side_of(namespace).is_some()
            {
                let cause = format!("namespace {} has moved to {}", change.from, change.to);
                return Err(gap_error(cluster, &cause));
            }
        }
    }
}

async fn watch(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    args: Args,
) -> Result<(), CommandError> {
    let (mut feed, mut reached) = (FeedClient::new(session, cluster), args.from);
    let selection = Selection::of_prefixes(&args.prefix);
    let is_selected =
        |change: &Change| !matches!(change, Change::Key(key, _) if !selection.has_key(&key.bytes));
    let mut is_first = true;
    while !session.ui.is_output_closed() {
        let started = Instant::now();
        let NewMarker { marker: Marker { time_ms, position }, history, interval } = feed.mark(None).await?;
        let next = Checkpoint { position, history };
        if is_first && let Some(from) = &reached {
            check_no_switch(&mut feed, cluster, namespace, (from, &next)).await?;
        }
        let mut pages = Pages::between(reached.as_ref().unwrap_or(&next), &next, Some(namespace));
        loop {
            match feed.next_page(&mut pages, ChangeForm::Full).await? {
                Page::Changes(entries) => {
                    let changes = entries.into_iter().flat_map(|entry| entry.changes).filter(is_selected);
                    let changes: Vec<Change> = changes.collect();
                    if let Some(cause) = changes.iter().find_map(|change| change.gap_cause(ChangeForm::Full))
                    {
                        return Err(gap_error(cluster, &cause));
                    }
                    // The flush that ends a change of layout deletes none of the application's keys.
                    if changes.iter().any(|change| matches!(change, Change::Flush(..)))
                        && let Some(twin) = serving_twin(session, cluster, namespace).await
                    {
                        return Err(gap_error(
                            cluster,
                            &format!("namespace {namespace} has moved to {twin}"),
                        ));
                    }
                    session.ui.data(
                        &changes
                            .into_iter()
                            .map(|change| event(change).to_string() + "\n")
                            .collect::<String>(),
                    );
                }
                Page::End => break,
                Page::Gap => return Err(gap_error(cluster, GAP_CAUSES)),
            }
        }
        if std::mem::take(&mut is_first) || reached.as_ref().is_none_or(|item| item.position != next.position)
        {
            let marker =
                json!({"event": "marker", "time": moment::text(time_ms), "position": next.to_word()});
            session.ui.data_line(&marker.to_string());
        }
        if args.once {
            break;
        }
        reached = Some(next);
        tokio::time::sleep_until(started + interval).await;
    }
    Ok(())
}

const GAP_CAUSES: &str = "the reader was too slow or away for too long, servers crashed, or the position is from \
                          another cluster or from before this one was created again";

fn gap_error(cluster: &ClusterName, cause: &str) -> CommandError {
    CommandError::new(
        &codes::DATA_REFUSED,
        format!("{cluster} no longer has all changes after the last marker"),
    )
    .cause(cause)
    .next("watch again without --from, and read the keys with: data export")
}
