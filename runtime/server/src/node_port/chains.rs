//! Links the [`Chained`](dkc_cluster::wire::Chained) frames of one connection to the frames that they follow.

use std::collections::VecDeque;

use dkc_base::ids::GroupId;
use dkc_cluster::wire::WriteId;
use dkc_raft::chain::{ChainLink, FrameEnd, Predecessor};

/// The most frames that a connection remembers for their successors. The last frame of a chain never gets a
/// successor, so the list would otherwise grow without limit.
const OPEN_MAX: usize = 1024;

/// The recent frames without a successor, by their group and their first write.
#[derive(Default)]
pub(crate) struct Chains(VecDeque<((GroupId, WriteId), Predecessor)>);

/// A frame that has arrived as part of a chain.
pub(crate) struct InChain<'c> {
    pub chains: &'c mut Chains,
    pub previous: Option<WriteId>,
}

impl InChain<'_> {
    /// Records the frame, and returns its link. Returns `None` if the previous frame is not known.
    pub(super) fn link(self, group: GroupId, first: WriteId, is_transaction: bool) -> Option<ChainLink> {
        let Chains(open) = self.chains;
        let predecessor = match self.previous {
            None => None,
            Some(previous) => {
                let at = open.iter().rposition(|(key, _)| *key == (group, previous))?;
                Some(open.remove(at)?.1)
            }
        };
        if open.len() == OPEN_MAX {
            open.pop_front();
        }
        let (end, progress) = FrameEnd::new(is_transaction);
        open.push_back(((group, first), progress));
        Some(ChainLink { predecessor, end: Some(end) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_can_be_followed_once_in_its_own_group_until_it_is_forgotten() {
        let mut chains = Chains::default();
        let id = |sequence| WriteId { session: 1, sequence };
        let mut is_linked = |group, previous: Option<u64>, first| {
            let frame = InChain { chains: &mut chains, previous: previous.map(id) };
            frame.link(GroupId(group), id(first), false).is_some()
        };
        assert!(is_linked(1, None, 1) && !is_linked(2, Some(1), 2) && is_linked(1, Some(1), 2));
        assert!(!is_linked(1, Some(1), 3) && !is_linked(1, Some(3), 4));
        assert!((0..OPEN_MAX as u64).all(|more| is_linked(1, None, 10 + more)));
        assert!(!is_linked(1, Some(2), 5) && is_linked(1, Some(10), 6));
    }
}
