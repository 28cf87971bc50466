//! Lets the coordinator of this tablet evaluate commands and scripts across slots.

use dkc_services::scripts::{ScriptEvaluator, SharedInterpreters};

use super::Group;

impl Group {
    /// Returns an evaluator that works beside the tablet's proposer.
    pub fn evaluator_with(&self, interpreters: &SharedInterpreters) -> ScriptEvaluator {
        ScriptEvaluator::sharing(self.services.clone(), self.space.clone(), interpreters)
    }
}
