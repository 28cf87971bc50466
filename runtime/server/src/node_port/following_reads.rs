//! Holds the reads that a slave has sent together with the write before them ([`AfterWrite`]).
//!
//! *Invariant (O2):* such reads start only after their write has got a reply. They then take the usual path,
//! as if they had just arrived. If the write gets any other answer, they are answered with `Busy`.

use std::collections::VecDeque;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{AfterWrite, Answer, BadBody, Frame, WriteId};
use dkc_net::Sender;
use dkc_raft::ReplySender;
use tokio::sync::mpsc;

/// The most frames whose write has yet to arrive. It normally comes next, but the slave may fail to send it.
const UNCLAIMED_MAX: usize = 64;

/// The held reads of one connection.
pub(crate) struct FollowingReads {
    sender: Sender,
    unclaimed: VecDeque<(WriteId, Frame)>,
    /// The frames whose write has got its reply. The tablets' queues of writes limit their number.
    released: mpsc::UnboundedSender<Frame>,
}

fn refuse(sender: Sender, frame: &Frame) {
    ReplySender::connection(sender, frame.id, frame.group).send(Answer::Busy);
}

impl FollowingReads {
    /// Also returns the queue of the frames that may start.
    pub(crate) fn new(sender: Sender) -> (FollowingReads, mpsc::UnboundedReceiver<Frame>) {
        let (released, queue) = mpsc::unbounded_channel();
        (FollowingReads { sender, unclaimed: VecDeque::new(), released }, queue)
    }

    pub(crate) fn hold(&mut self, frame: Frame) -> Result<(), BadBody> {
        let AfterWrite { write, kind, body } = AfterWrite::decode(frame.body)?;
        let frame = Frame { kind, body, ..frame };
        if Mutant::ReadsOvertakeTheirWrite.is_active() {
            drop(self.released.send(frame));
            return Ok(());
        }
        if self.unclaimed.len() == UNCLAIMED_MAX
            && let Some((_, oldest)) = self.unclaimed.pop_front()
        {
            refuse(self.sender.clone(), &oldest);
        }
        self.unclaimed.push_back((write, frame));
        Ok(())
    }

    /// Makes the answer to a write release the reads that follow it, if there are any.
    pub(crate) fn attach(&mut self, write: WriteId, respond: &mut ReplySender) {
        let at = self.unclaimed.iter().rposition(|(awaited, _)| *awaited == write);
        let Some((_, frame)) = at.and_then(|at| self.unclaimed.remove(at)) else { return };
        let (sender, released) = (self.sender.clone(), self.released.clone());
        // The queue ends with the connection.
        respond.after_answer(
            move |is_reply| if is_reply { drop(released.send(frame)) } else { refuse(sender, &frame) },
        );
    }
}
