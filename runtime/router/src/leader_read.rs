//! Sends a read to the leader of its tablet, and holds the answer until its [witnesses](crate::witnesses)
//! agree.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Frame, Kind, WIRE_VERSION_WITNESSES, Witnessed, WriteId};
use dkc_kv::operation::Act;
use dkc_kv::{Command, Read};
use dkc_net::{Client, ExtensionLimits, NetError, Receive};
use dkc_tablet::transactions::spans_slots;
use tokio::time::Instant;

use crate::relay;
use crate::routes::{Route, View};
use crate::witnesses::Round;

/// Returns the presumed leader if it is connected and is not silent. If the link to
/// it is unused so far, this starts a connection attempt.
pub(super) fn leader_of(view: &View, route: &Route<'_>) -> Option<(NodeId, Client)> {
    let leader = route.state.leader();
    let link = view.use_link(leader).filter(|link| !relay::is_wanted(link))?;
    Some((leader, link.current().ok()?))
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
    /// The write whose reply the server must wait for.
    pub after: Option<WriteId>,
}

impl LeaderRead<'_> {
    /// Sends the read without witnesses.
    pub(crate) fn submit_alone<R: Receive + 'static>(
        self,
        receiver: Box<R>,
        encode: impl FnOnce(&R, &mut BytesMut),
    ) {
        let LeaderRead { client, kind, until, route, after, .. } = self;
        let outer = if after.is_some() { Kind::AfterWrite } else { kind };
        client.submit_held(outer, route.place.tablet.group(), until, receiver, |receiver, out| {
            after.into_iter().for_each(|write| write.encode_head(kind, out));
            encode(receiver, out);
        });
    }

    /// Sends the read like [`Client::submit_held`], with witnesses if there are any.
    pub(crate) fn submit<R: Receive + 'static>(
        self,
        receiver: Box<R>,
        encode: impl FnOnce(&R, &mut BytesMut),
    ) {
        let LeaderRead { client, kind, until, route, .. } = self;
        let group = route.place.tablet.group();
        let Some((round, term)) = route
            .state
            .witnesses
            .round_for(group, self.leader, |skipped| choose(&self, skipped))
            .and_then(|it| Some((it.clone(), it.expected?)))
        else {
            return self.submit_alone(receiver, encode);
        };
        let mut body = BytesMut::with_capacity(128);
        encode(&receiver, &mut body);
        let read = WitnessedRead {
            receiver,
            round,
            client: client.clone(),
            kind,
            group,
            until,
            body,
            follows_write: self.after.is_some(),
        };
        LeaderRead { kind: Kind::Witnessed, ..self }.submit_alone(Box::new(read), |read, out| {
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

/// A read whose answer is valid only if its round is confirmed. The other fields serve to send it again.
struct WitnessedRead<R> {
    receiver: Box<R>,
    round: Arc<Round>,
    client: Client,
    kind: Kind,
    group: GroupId,
    until: Instant,
    body: BytesMut,
    /// Such a read is not sent again, because the server would not hold it, and it could overtake its write.
    follows_write: bool,
}

impl<R: Receive + 'static> Receive for WitnessedRead<R> {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        if answer.is_err() || Mutant::WitnessesNotAwaited.is_active() {
            return self.receiver.receive(answer);
        }
        self.round.clone().after_verdict(move |is_confirmed| {
            let WitnessedRead { receiver, client, kind, group, until, body, follows_write, .. } = *self;
            if is_confirmed {
                receiver.receive(answer);
            } else if !follows_write {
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
