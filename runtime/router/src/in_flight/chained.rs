//! Makes the first attempt of a chained run, and holds back its later attempts (see [`crate::chain`]).

use std::sync::Arc;

use dkc_base::ids::{ClusterId, NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Chained, Kind, WIRE_VERSION_CHAINS, WriteId};
use dkc_net::Client;
use dkc_tablet::transactions::spans_slots;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::InFlightCommand;
use crate::Why;
use crate::leader_read::leader_of;

/// The first write and the destination of a run's chained frame. The next frame of the chain must go to the
/// same tablet and leader, on the same connection.
pub(crate) struct SentFrame {
    first: WriteId,
    cluster: ClusterId,
    tablet: TabletId,
    leader: NodeId,
    client: Client,
}

enum Passage {
    /// The run may be waiting here for its next attempt.
    Closed(Option<Box<InFlightCommand>>),
    Open,
    Abandoned,
}

/// Decides whether a run may make ordinary attempts.
pub(crate) struct Gate(Mutex<GateState>);

struct GateState {
    passage: Passage,
    was_retried: bool,
}

impl Gate {
    pub(crate) fn new(is_open: bool) -> Gate {
        let is_open = is_open || Mutant::ChainRetriedEarly.is_active();
        let passage = if is_open { Passage::Open } else { Passage::Closed(None) };
        Gate(Mutex::new(GateState { passage, was_retried: false }))
    }

    pub(crate) fn was_retried(&self) -> bool {
        self.0.lock().was_retried
    }

    pub(crate) fn open(&self) {
        if let Some(mut head) = self.leave_closed(Passage::Open) {
            // The run has waited for the previous one, which does not count towards its own deadline.
            head.executing_at = Some(Instant::now());
            head.discount_execution();
            // After a failure, an attempt checks whether another cluster has become the primary.
            head.failures += 1;
            head.send();
        }
    }

    pub(crate) fn abandon(&self) {
        self.leave_closed(Passage::Abandoned).into_iter().for_each(InFlightCommand::send);
    }

    fn leave_closed(&self, next: Passage) -> Option<Box<InFlightCommand>> {
        let passage = &mut self.0.lock().passage;
        let Passage::Closed(waiting) = passage else { return None };
        let head = waiting.take();
        *passage = next;
        head
    }
}

impl InFlightCommand {
    /// Makes every command of the run pass the gate before its first ordinary attempt as the head.
    pub(crate) fn behind(mut self: Box<Self>, gate: &Arc<Gate>) -> Box<Self> {
        self.followers.all.iter_mut().for_each(|follower| follower.gate = Some(gate.clone()));
        self.gate = Some(gate.clone());
        self
    }

    /// Returns the command if it may make an ordinary attempt now. Otherwise it waits at its gate, or fails.
    pub(super) fn pass_gate(mut self: Box<Self>) -> Option<Box<Self>> {
        let Some(gate) = self.gate.clone() else { return Some(self) };
        let mut state = gate.0.lock();
        state.was_retried = true;
        match &mut state.passage {
            Passage::Closed(waiting) => {
                self.give_back_sequences();
                *waiting = Some(self);
            }
            Passage::Open => {
                self.followers.all.iter_mut().for_each(|follower| follower.gate = None);
                self.gate = None;
                return Some(self);
            }
            Passage::Abandoned => {
                drop(state);
                self.give_up(Why::Other("the client's connection has ended".into()));
            }
        }
        None
    }

    /// Lets the run get new sequence numbers later, unless it may have been applied. While it waits, the
    /// tablet would otherwise keep the replies to all later writes of the session.
    fn give_back_sequences(&mut self) {
        if !self.may_have_arrived() {
            self.end_session();
            self.followers.all.iter_mut().for_each(|follower| follower.state = None);
            self.state = None;
        }
    }

    /// Sends the whole run in one chained frame, and returns that. If it cannot, it tries an ordinary
    /// attempt.
    pub(crate) fn send_chained(mut self: Box<Self>, previous: Option<&SentFrame>) -> Option<SentFrame> {
        let Some((frame, until)) = self.prepare_chained(previous) else {
            self.send();
            return None;
        };
        let (previous, count) = (previous.map(|previous| previous.first), self.followers.all.len());
        self.mark_sent(count);
        frame.client.submit_held(Kind::Chained, frame.tablet.group(), until, self, |head, out| {
            Chained::encode_head(previous, if count == 0 { Kind::Request } else { Kind::Run }, out);
            match count {
                0 => frame.client.script_sources().encode(&head.request, out),
                _ => head.encode_run(&frame.client, out),
            }
        });
        Some(frame)
    }

    /// Returns the frame's destination and the attempt's deadline, or `None` if the run cannot be chained.
    fn prepare_chained(&mut self, previous: Option<&SentFrame>) -> Option<(SentFrame, Instant)> {
        if self.shared.has_twins() {
            self.use_known_names();
        }
        let view = self.shared.view().filter(|_| self.is_write() && !spans_slots(&self.request.command))?;
        let route = self.find_route(&view).ok()?;
        let (tablet, (leader, main)) = (route.place.tablet, leader_of(&view, &route)?);
        let cluster = self.shared.cluster;
        let client = match previous {
            None => self.choose_lane(main),
            Some(previous)
                if (previous.cluster, previous.tablet, previous.leader) == (cluster, tablet, leader) =>
            {
                previous.client.clone()
            }
            Some(_) => return None,
        };
        if client.wire_version() < WIRE_VERSION_CHAINS {
            return None;
        }
        let until = self.set_attempt_deadline();
        self.prepare(&view, route.state, route.place.epoch, route.version);
        self.node = leader;
        let is_whole = self.sendable_later_commands(&client, &view, tablet) == self.followers.all.len();
        (is_whole && self.session.is_some())
            .then(|| (SentFrame { first: self.request.write_id(), cluster, tablet, leader, client }, until))
    }
}
