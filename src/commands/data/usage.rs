//! `data usage` shows which prefixes take the space of a namespace and its Redis databases. The leaders sum
//! their keys page by page, and no value travels.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{ClusterName, Namespace, NodeId};
use dkc_base::text::{in_one_line, quoted};
use dkc_cluster::control::usage::{Sum, Usage, UsagePage, UsageRequest};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::ring::{RingMap, SLOTS, SlotId, slot_of};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_platform::retry::Retry;
use serde::Serialize;

use super::server::{self, Server};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::ControlClient;
use crate::ui::{Format, Listing, numbers};

const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a tablet may lack a leader, which covers an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const LEADER_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A prefix ends with its first separator. Sizes count names and values, as data count does. The keys are read \
                  while applications write, so the figures are not those of one moment.\n\n\
                  EXAMPLES\n  data usage -n c0 --namespace {shop}\n  data usage -n c0 --namespace {shop} --prefix user:\n  \
                  data usage -n c0 --namespace pages --separators /_ -o json"
)]
pub struct Args {
    /// Only keys with this prefix, divided by the text that follows it
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// The characters that end a prefix
    #[arg(long, value_name = "TEXT", default_value = ":", value_parser = separators)]
    separators: String,
    /// The most prefixes to show for each database. The smaller ones share a row
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

fn separators(word: &str) -> Result<String, &'static str> {
    (!word.is_empty() && word.is_ascii()).then(|| word.into()).ok_or("give ASCII characters, such as : or /_")
}

#[derive(Serialize)]
struct Row {
    database: u32,
    /// `None` in the row of the smaller prefixes.
    prefix: Option<String>,
    keys: u64,
    bytes: u64,
    keys_without_expiry: u64,
    bytes_without_expiry: u64,
    largest_key: String,
    largest_bytes: u64,
}

pub(super) async fn run(session: &Session, server: &mut Server, args: Args) -> Result<(), CommandError> {
    server.follow_twin(session).await?;
    let databases = server.filled_databases(&session.inventory()?).await?;
    let mut leaders = Leaders::new(session, server).await?;
    let mut listing = Listing::new(&["database", "prefix", "keys", "size", "no expiry", "largest key"]);
    for (number, namespace, _) in databases {
        let mut usage = leaders.usage(server, namespace, &args).await?;
        let mut prefixes = usage.trim();
        prefixes.drain(prefixes.len().min(args.limit.into())..).for_each(|(_, sum)| usage.others.merge(sum));
        let named = prefixes.into_iter().map(|(prefix, sum)| (Some(prefix), sum));
        for (prefix, sum) in named.chain([(None, usage.others)]).filter(|(_, sum)| sum.keys > 0) {
            add_row(&mut listing, number, prefix.as_deref(), sum);
        }
    }
    server.has_missed = listing.rows.is_empty();
    session.show(Format::Table, &listing);
    Ok(())
}

fn add_row(listing: &mut Listing, database: u32, prefix: Option<&[u8]>, sum: Sum) {
    let Sum { keys, bytes, keys_without_expiry, bytes_without_expiry, largest_bytes, .. } = sum;
    let largest_key = sum.largest_key.and_then(|key| key.to_bytes().ok()).unwrap_or_default();
    let label = match prefix {
        None => "(smaller prefixes)".into(),
        Some([]) => "(no prefix)".into(),
        Some(prefix) => quoted(prefix),
    };
    let share = format!("{} %", (100 * bytes_without_expiry).div_ceil(bytes.max(1)));
    let largest = format!("{} ({})", quoted(&largest_key), numbers::bytes(largest_bytes));
    let (prefix, largest_key) = (prefix.map(in_one_line), in_one_line(&largest_key));
    listing.add(
        Row {
            database,
            prefix,
            keys,
            bytes,
            keys_without_expiry,
            bytes_without_expiry,
            largest_key,
            largest_bytes,
        },
        &[
            ("prefix", &label),
            ("size", &numbers::bytes(bytes)),
            ("no expiry", &share),
            ("largest key", &largest),
        ],
    );
}

/// The connections to the servers that may lead a tablet.
struct Leaders<'s> {
    session: &'s Session,
    inventory: Inventory,
    cluster: ClusterName,
    ring: RingMap,
    /// `None` for a server that has not answered. It is asked again only if no other one leads.
    clients: BTreeMap<NodeId, Option<ControlClient>>,
}

impl<'s> Leaders<'s> {
    async fn new(session: &'s Session, server: &mut Server) -> Result<Leaders<'s>, CommandError> {
        let (inventory, cluster, ring) =
            (session.inventory()?, server.cluster.clone(), ring_of(server).await?);
        Ok(Leaders { session, inventory, cluster, ring, clients: BTreeMap::new() })
    }

    async fn usage(
        &mut self,
        server: &mut Server,
        namespace: Namespace,
        args: &Args,
    ) -> Result<Usage, CommandError> {
        let only_slot = namespace.tag().map(|_| slot_of(&namespace, b""));
        let (under, separators, slot) =
            (args.prefix.clone(), args.separators.clone(), only_slot.unwrap_or(SlotId(0)));
        let mut request = UsageRequest { namespace, under, separators, slot, after: None };
        let mut usage = Usage::default();
        loop {
            let mut page = self.page(server, &request).await?;
            let (next, next_slot) = (page.next.take(), page.last_slot.0 + 1);
            usage.merge(page);
            match next {
                Some(next) => request.after = Some(next),
                None if only_slot.is_some() || u32::from(next_slot) == SLOTS => return Ok(usage),
                None => request.slot = SlotId(next_slot),
            }
        }
    }

    async fn page(&mut self, server: &mut Server, request: &UsageRequest) -> Result<UsagePage, CommandError> {
        let mut retry = Retry::within(LEADER_TIMEOUT, LEADER_PAUSE);
        loop {
            if self.session.interrupt.is_requested() {
                return Err(CommandError::unchanged(&codes::INTERRUPTED, "interrupted"));
            }
            let place = self.ring.place_of_slot(request.slot).clone();
            let others = place.voters.iter().filter(|node| **node != place.preferred_leader);
            for node in [&place.preferred_leader].into_iter().chain(others) {
                if let Some(page) = self.ask(*node, request).await? {
                    return Ok(page);
                }
            }
            if !retry.pause().await {
                let message = format!("no server answers as the leader of tablet {}", place.tablet);
                return Err(server::refused(message).next(format!("status cluster -n {}", self.cluster)));
            }
            self.clients.retain(|_, client| client.is_some());
            *server = Server::find(self.session, self.cluster.clone(), server.namespace.clone()).await?;
            self.ring = ring_of(server).await?;
        }
    }

    /// Returns `None` if the server is down or does not lead.
    async fn ask(&mut self, node: NodeId, request: &UsageRequest) -> Result<Option<UsagePage>, CommandError> {
        let member = self.inventory.members_of(&self.cluster).iter().find(|member| member.node_id == node);
        if let Some(member) = member.filter(|_| !self.clients.contains_key(&node)) {
            let name = NodeName::Server(self.cluster.clone(), member.number);
            self.clients.insert(node, server::open(self.session, &self.inventory, &name).await.ok());
        }
        let Some(Some(client)) = self.clients.get_mut(&node) else { return Ok(None) };
        let Ok(reply) = client.ask(&ControlRequest::Usage(request.clone()), PAGE_TIMEOUT).await else {
            self.clients.insert(node, None);
            return Ok(None);
        };
        match server::check_reply(&self.cluster, reply)? {
            ControlReply::Usage(page) => Ok(page.map(|page| *page)),
            other => Err(CommandError::bug(format!("unexpected reply to a request for usage: {other:?}"))),
        }
    }
}

async fn ring_of(server: &mut Server) -> Result<RingMap, CommandError> {
    match server
        .request_control(&ControlRequest::Ring, PAGE_TIMEOUT)
        .await
        .map_err(CommandError::now_unchanged)?
    {
        ControlReply::Ring(Some(ring)) => Ok(ring),
        _ => Err(server::refused("the server has no ring map yet")
            .next(format!("status cluster -n {}", server.cluster))),
    }
}
