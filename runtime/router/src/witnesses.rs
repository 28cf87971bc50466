//! Asks a tablet's other voters for their term at the same moment as a read goes to its leader. The leader
//! then need not ask them, which saves a round trip. The query usually shares a write with other requests.
//!
//! The read names the witnesses and the term that they last reported (`Witnessed`). Its answer is held
//! until they have reported that term again. If they do not, the read is sent again, and the leader confirms
//! it. That is also how reads go until a *trial* round has found witnesses that answer quickly.
//!
//! *Invariant (L1):* a read uses only queries that are written to their sockets after the read has begun.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Frame, Kind};
use dkc_net::{Client, NetError, NextWrite, Receive};
use parking_lot::Mutex;
use tokio::time::Instant;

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
pub(super) struct Round {
    leader: NodeId,
    pub witnesses: Vec<NodeId>,
    /// The term that they must report. A trial has none.
    pub expected: Option<u64>,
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

impl Witnesses {
    /// Returns the newest round if its queries have not left yet, or else starts one. `choose` returns the
    /// witnesses, after it has skipped a number of voters.
    pub(crate) fn round_for(
        &self,
        group: GroupId,
        leader: NodeId,
        choose: impl FnOnce(usize) -> Option<Vec<(NodeId, Client)>>,
    ) -> Option<Arc<Round>> {
        let mut newest = self.newest.lock();
        if let Some((round, writes)) = &*newest
            && round.leader == leader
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
        let (witnesses, clients): (Vec<_>, Vec<_>) = choose(skipped)?.into_iter().unzip();
        let (outlook, tally) = (self.outlook.clone(), Mutex::default());
        let round = Arc::new(Round { leader, witnesses, expected, started, outlook, tally });
        *newest = Some((round.clone(), clients.iter().map(Client::next_write).collect()));
        drop(newest);
        for client in clients {
            let query = Box::new(Query(round.clone()));
            client.submit(Kind::TermQuery, group, started + QUERY_TIMEOUT, query, |out| out.put_u16(group.0));
        }
        Some(round)
    }
}

impl Round {
    /// Counts a witness's answer. The term 0 means that it cannot serve, or that the cluster uses leases.
    fn count(&self, term: u64) {
        let mut tally = self.tally.lock();
        let (agreed, count) = tally.agreed.get_or_insert((self.expected.unwrap_or(term), 0));
        *count += 1;
        let is_right = term != 0 && (term == *agreed || Mutant::WitnessTermIgnored.is_active());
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
    pub(crate) fn after_verdict(self: Arc<Self>, release: impl FnOnce(bool) + Send + 'static) {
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
