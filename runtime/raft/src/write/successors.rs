//! Sets aside the chained frames whose previous frame has not been applied yet (see [`crate::chain`]).

use dkc_cluster::wire::Answer;

use super::queued::AdmittedWrite;
use crate::chain::Stage;

#[derive(Default)]
pub(super) struct Successors(Vec<AdmittedWrite>);

fn stage_before(frame: &AdmittedWrite) -> Stage {
    frame.write.respond.predecessor_stage()
}

impl Successors {
    /// Takes the frames whose predecessor is unfinished out of `waiting`, and puts them back once it has
    /// succeeded. Answers `Busy` if the predecessor has failed, or if the frame is not `worth_holding`.
    pub(super) fn sort(
        &mut self,
        waiting: &mut Vec<AdmittedWrite>,
        worth_holding: impl Fn(&AdmittedWrite) -> bool,
    ) {
        for frame in waiting.extract_if(.., |frame| stage_before(frame) != Stage::Succeeded) {
            if worth_holding(&frame) { self.0.push(frame) } else { frame.answer_all(&Answer::Busy) }
        }
        for frame in
            self.0.extract_if(.., |frame| matches!(stage_before(frame), Stage::Succeeded | Stage::Failed))
        {
            match stage_before(&frame) {
                Stage::Succeeded => waiting.push(frame),
                _ => frame.answer_all(&Answer::Busy),
            }
        }
    }

    /// Returns the frames that may be evaluated ahead, because their predecessor is in an entry.
    pub(super) fn after_entry(&self) -> impl Iterator<Item = &AdmittedWrite> + Clone {
        self.0.iter().filter(|frame| stage_before(frame) == Stage::InEntry)
    }

    /// Moves the frames of [`Self::after_entry`] to `waiting`, until the next call of [`Self::sort`].
    pub(super) fn offer(&mut self, waiting: &mut Vec<AdmittedWrite>) {
        waiting.extend(self.0.extract_if(.., |frame| stage_before(frame) == Stage::InEntry));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
