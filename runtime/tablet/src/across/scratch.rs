//! Runs a command in a temporary tablet that holds copies of its inputs, so that commands across slots share
//! their implementation with commands in one slot.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::{Capability, Operation, VALUE_MAX_BYTES_LIMIT, Value};

use super::engine::{Answer, Engine, checked};
use crate::apply::ApplyContext;
use crate::erased_rows::{AnyRows, RowError};
use crate::operations::Step;
use crate::{Rows, Tablet};

struct NoRows;

impl Rows for NoRows {
    type Error = RowError;

    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, RowError> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), RowError> {
        Ok(())
    }
}

fn run_on_empty_tablet(operations: Vec<Operation>) -> Result<Vec<Value>, RowError> {
    let namespace: Namespace = "{scratch}".parse().expect("it is a valid name");
    let mut tablet = Tablet::open(&NoRows, VALUE_MAX_BYTES_LIMIT, ALL_SLOTS)?;
    let rows: &AnyRows<'_> = &NoRows;
    let rows = tablet.own(rows);
    let mut context = ApplyContext::new(&mut tablet, &rows);
    context.use_capability(Capability::NEWEST);
    let mut answers = Vec::with_capacity(operations.len());
    for operation in operations {
        context.begin_command();
        let step = context.step(&namespace, &operation)?;
        context.changes.commit();
        match step {
            Step::Answer(answer) => answers.push(answer),
            Step::Abort(error) => return Ok(vec![error]),
        }
    }
    Ok(answers)
}

impl Engine<'_> {
    /// Runs `inputs` and then `commands` in an empty one-slot namespace, and returns the commands' answers.
    pub(super) fn compute(&self, mut inputs: Vec<Operation>, commands: Vec<Operation>) -> Answer<Vec<Value>> {
        let first_command = inputs.len();
        inputs.extend(commands);
        let answers = run_on_empty_tablet(inputs).map_err(|_| {
            self.abort("ERR internal error: a temporary row is unreadable; please report this")
        })?;
        let answers = answers.into_iter().map(|answer| {
            self.check_limits(&answer)?;
            checked(answer)
        });
        Ok(answers.collect::<Answer<Vec<Value>>>()?.split_off(first_command))
    }
}
