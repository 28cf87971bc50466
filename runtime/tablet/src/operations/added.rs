//! Dispatches the actions that were added after release 0.4.0. Each write publishes its own key events.

use dkc_kv::operation::AddedAct;
use dkc_kv::{Key, Value};

use super::{ActResult, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn added(&mut self, key: &Key, act: AddedAct) -> ActResult<Value, R> {
        match act {
            AddedAct::AcknowledgeAndDelete(group, references, ids) => {
                self.delete_referenced(key, Some(&group), references, &ids)
            }
            AddedAct::DeleteEntries(references, ids) => self.delete_referenced(key, None, references, &ids),
            _ => misrouted_error(),
        }
    }
}
