//! Asks a tablet's other voters for their term at the same moment as a read goes to its leader. The leader
//! then need not ask them, which saves a round trip. The query usually shares a write with other requests.
//!
//! The read names the witnesses and the term that they last reported ([`Witnessed`]). Its answer is held until
//! they have reported that term again. If they do not, the read is sent again, and the leader confirms it.
//! That is also how reads go until a *trial* round has found witnesses that answer quickly.
//!
//! *Invariant (L1):* a read uses only queries that are written to their sockets after the read has begun.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::mutant::AnyMutant;
use dkc_cluster::wire::{Frame, Kind, WIRE_VERSION_WITNESSES, Witnessed};
use dkc_kv::operation::Act;
use dkc_kv::{Command, Read};
use dkc_net::{Client, ExtensionLimits, NetError, NextWrite, Receive};
use dkc_tablet::transactions::spans_slots;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routes::{Route, View};

/// How long a trial may take, and how long an answer waits for its witnesses.
const PATIENCE: Duration = Duration::from_millis(10);
/// The time from a failed round or a trial to the next trial.
const TRIAL_PAUSE: Duration = Duration::from_millis(250);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The witnesses of one tablet.
#[derive(Default)]
pub(super) struct Witnesses {
    outlook: Arc<Mutex<Outlook>>,
    /// The newest round, and the writes that carry its queries.
    newest: Mutex<Option<(Arc<Round>, Vec<NextWrite>)>>,
}

#[derive(Default)]
struct Outlook {
    /// The term that the witnesses last reported, unless a round has failed since.
    term: Option<u64>,
    next_trial_at: Option<Instant>,
    /// The number of failed rounds. Each moves the choice on to the next voter.
    failures: usize,
}

/// One query to each witness, and the reads that depend on them.
struct Round {
    leader: NodeId,
    witnesses: Vec<NodeId>,
    /// The term that they must report. A trial has none.
    expected: Option<u64>,
    started: Instant,
    outlook: Arc<Mutex<Outlook>>,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    /// The term that the witnesses have reported so far, and their number.
    agreed: Option<(u64, usize)>,
    is_confirmed: Option<bool>,
    /// The reads whose answers have arrived before the verdict.
    held: Vec<Box<dyn FnOnce(bool) + Send>>,
}

/// A read on its way to the leader of its tablet.
pub(super) struct LeaderRead<'a> {
    pub view: &'a View,
    pub route: &'a Route<'a>,
    pub leader: NodeId,
    pub client: &'a Client,
    /// `Request` or `Reads`.
    pub kind: Kind,
    pub until: Instant,
}

impl LeaderRead<'_> {
    /// Sends the read like [`Client::submit_held`], with witnesses if there are any.
    pub fn submit<R: Receive + 'static>(self, receiver: Box<R>, encode: impl FnOnce(&R, &mut BytesMut)) {
        let LeaderRead { client, kind, until, route, .. } = self;
        let group = route.place.tablet.group();
        let Some((round, term)) =
            route.state.witnesses.round_for(&self).and_then(|it| Some((it.clone(), it.expected?)))
        else {
            return client.submit_held(kind, group, until, receiver, encode);
        };
        let mut body = BytesMut::with_capacity(128);
        encode(&receiver, &mut body);
        let read = WitnessedRead { receiver, round, client: client.clone(), kind, group, until, body };
        client.submit_held(Kind::Witnessed, group, until, Box::new(read), |read, out| {
            Witnessed::encode(term, &read.round.witnesses, read.kind, &read.body, out);
        });
    }
}

/// Returns whether the command reads keys of one slot. It has no script, whose source the connection would
/// remember, so its encoding can be sent twice.
pub(super) fn is_simple_read(command: &Command) -> bool {
    match command {
        Command::Read(Read::Get { .. }) => true,
        Command::Read(Read::Operations(all)) => {
            !spans_slots(command) && !all.has(|act| matches!(act, Act::Script(_)))
        }
        _ => false,
    }
}

impl Witnesses {
    /// Returns the newest round if its queries have not left yet, or else starts one.
    fn round_for(&self, read: &LeaderRead<'_>) -> Option<Arc<Round>> {
        let mut newest = self.newest.lock();
        if let Some((round, writes)) = &*newest
            && round.leader == read.leader
            && writes.iter().all(NextWrite::is_pending)
        {
            return Some(round.clone());
        }
        let (expected, skipped, started) = {
            let (mut outlook, now) = (self.outlook.lock(), Instant::now());
            if outlook.term.is_none() {
                outlook.next_trial_at.is_none_or(|at| at <= now).then_some(())?;
                outlook.next_trial_at = Some(now + TRIAL_PAUSE);
            }
            (outlook.term, outlook.failures, now)
        };
        let (witnesses, clients): (Vec<_>, Vec<_>) = choose(read, skipped)?.into_iter().unzip();
        let (outlook, tally) = (self.outlook.clone(), Mutex::default());
        let round = Arc::new(Round { leader: read.leader, witnesses, expected, started, outlook, tally });
        *newest = Some((round.clone(), clients.iter().map(Client::next_write).collect()));
        drop(newest);
        let group = read.route.place.tablet.group();
        for client in clients {
            let query = Box::new(Query(round.clone()));
            client.submit(Kind::TermQuery, group, started + QUERY_TIMEOUT, query, |out| out.put_u16(group.0));
        }
        Some(round)
    }
}

/// Returns connected voters that form a majority with the leader, or `None` if there are too few or none is
/// needed.
fn choose(read: &LeaderRead<'_>, skipped: usize) -> Option<Vec<(NodeId, Client)>> {
    let (voters, is_able) =
        (&read.route.place.voters, |client: &Client| client.wire_version() >= WIRE_VERSION_WITNESSES);
    let needed = voters.len() / 2;
    let in_turn = voters.iter().cycle().skip(skipped.checked_rem(voters.len())?).take(voters.len());
    let connected = |node: &NodeId| Some((*node, read.view.link(*node)?.answering().filter(is_able)?));
    let chosen: Vec<_> =
        in_turn.filter(|node| **node != read.leader).filter_map(connected).take(needed).collect();
    (needed > 0 && chosen.len() == needed && is_able(read.client)).then_some(chosen)
}

impl Round {
    /// Counts a witness's answer. The term 0 means that it cannot serve, or that the cluster uses leases.
    fn count(&self, term: u64) {
        let mut tally = self.tally.lock();
        let (agreed, count) = tally.agreed.get_or_insert((self.expected.unwrap_or(term), 0));
        *count += 1;
        let is_right = term != 0 && (term == *agreed || AnyMutant::WitnessTermIgnored.is_active());
        let (agreed, is_last) = (*agreed, *count == self.witnesses.len());
        drop(tally);
        if !is_right || (self.expected.is_none() && self.started.elapsed() > PATIENCE) {
            self.decide(None);
        } else if is_last {
            self.decide(Some(agreed));
        }
    }

    /// Ends the round with the confirmed term, or as a failure. Only the first call counts.
    fn decide(&self, term: Option<u64>) {
        let held = {
            let mut tally = self.tally.lock();
            if tally.is_confirmed.is_some() {
                return;
            }
            tally.is_confirmed = Some(term.is_some());
            std::mem::take(&mut tally.held)
        };
        let mut outlook = self.outlook.lock();
        // Of the rounds that fail together, only the first changes the choice.
        if outlook.term == self.expected && (term.is_none() || self.expected.is_none()) {
            outlook.term = term;
            outlook.failures += usize::from(term.is_none());
            outlook.next_trial_at = Some(Instant::now() + TRIAL_PAUSE);
        }
        drop(outlook);
        held.into_iter().for_each(|release| release(term.is_some()));
    }

    /// Calls `release` with the verdict, at once or within `PATIENCE`.
    fn after_verdict(self: Arc<Self>, release: impl FnOnce(bool) + Send + 'static) {
        let mut tally = self.tally.lock();
        if let Some(is_confirmed) = tally.is_confirmed {
            drop(tally);
            return release(is_confirmed);
        }
        tally.held.push(Box::new(release));
        if tally.held.len() == 1 {
            drop(tally);
            dkc_platform::task::spawn(async move {
                tokio::time::sleep(PATIENCE).await;
                self.decide(None);
            });
        }
    }
}

struct Query(Arc<Round>);

impl Receive for Query {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        self.0.count(answer.ok().and_then(|mut frame| frame.body.try_get_u64().ok()).unwrap_or(0));
    }
}

/// A read whose answer is valid only if its round is confirmed. The other fields serve to send it again.
struct WitnessedRead<R> {
    receiver: Box<R>,
    round: Arc<Round>,
    client: Client,
    kind: Kind,
    group: GroupId,
    until: Instant,
    body: BytesMut,
}

impl<R: Receive + 'static> Receive for WitnessedRead<R> {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        if answer.is_err() || AnyMutant::WitnessesNotAwaited.is_active() {
            return self.receiver.receive(answer);
        }
        self.round.clone().after_verdict(move |is_confirmed| {
            let WitnessedRead { receiver, client, kind, group, until, body, .. } = *self;
            if is_confirmed {
                receiver.receive(answer);
            } else {
                client.submit(kind, group, until, receiver, |out| out.put_slice(&body));
            }
        });
    }

    fn extension_limits(&self) -> Option<ExtensionLimits> {
        self.receiver.extension_limits()
    }

    /// Drops the receiver of a late answer, which would not wait for the verdict.
    fn timed_out(&mut self, is_leading: bool) -> Option<(Box<dyn Receive>, Instant)> {
        self.receiver.timed_out(is_leading);
        None
    }
}
