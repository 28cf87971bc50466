//! Evaluates a `SORT` whose patterns or destination are in other slots. It reads the keys of `GET` patterns
//! only for the elements within `LIMIT`.

use bytes::Bytes;
use dkc_kv::operation::{Act, Content, HashAct, Sort, StringAct};
use dkc_kv::{Fault, Operation, Value};

use super::engine::{Answer, Engine, exact, on_key, text_of};
use super::values::restore;
use crate::ELEMENTS_MAX;
use crate::operations::whole_value::Cause;
use crate::operations::{PatternTarget, pattern_target};

fn sorting(key: &Bytes, sort: Sort) -> Operation {
    on_key(key, Act::Sort(Box::new(sort)))
}

fn elements_of(answer: Value) -> Vec<Bytes> {
    let Value::Array(elements) = answer else { return Vec::new() };
    elements.into_iter().filter_map(text_of).collect()
}

impl Engine<'_> {
    pub(super) fn sort(&mut self, key: &Bytes, sort: &Sort) -> Answer {
        let selection = Sort { gets: Vec::new(), into: None, ..sort.clone() };
        let selected = elements_of(match sort.by.as_ref().filter(|pattern| pattern.contains(&b'*')) {
            Some(pattern) => self.sort_by_weights(key, pattern, selection)?,
            None => self.run_one(sorting(key, selection))?,
        });
        let results = if sort.gets.is_empty() {
            selected.into_iter().map(Some).collect()
        } else {
            self.look_up(&sort.gets, &selected)?
        };
        let Some(target) = &sort.into else {
            return Ok(Value::Array(results.into_iter().map(Value::of).collect()));
        };
        let list = Content::List(results.into_iter().map(Option::unwrap_or_default).collect());
        self.store_elements(target, list, Cause::Sort)
    }

    fn sort_by_weights(&mut self, key: &Bytes, pattern: &Bytes, selection: Sort) -> Answer {
        let unsorted = Sort { by: Some("nosort".into()), ..Sort::default() };
        let elements = elements_of(self.run_one(sorting(key, unsorted))?);
        if elements.is_empty() {
            return Ok(Value::Array(Vec::new()));
        }
        let weights = self.look_up(std::slice::from_ref(pattern), &elements)?;
        // Each weight is copied to a key that is named after its element.
        let copies = elements.iter().zip(weights).filter_map(|(element, weight)| {
            Some(restore(&[&b"w"[..], element].concat().into(), Content::String(weight?)))
        });
        let (mut inputs, list): (Vec<Operation>, Bytes) = (copies.collect(), "list".into());
        inputs.push(restore(&list, Content::List(elements)));
        let sort = sorting(&list, Sort { by: Some("w*".into()), ..selection });
        Ok(self.compute(inputs, vec![sort])?.remove(0))
    }

    /// Returns the values of all patterns for each element, in one round.
    fn look_up(&mut self, patterns: &[Bytes], elements: &[Bytes]) -> Answer<Vec<Option<Bytes>>> {
        if patterns.len().saturating_mul(elements.len()) > ELEMENTS_MAX {
            return Err(self.abort(Fault::TooManyElements).into());
        }
        let targets = || {
            elements
                .iter()
                .flat_map(|element| patterns.iter().map(move |pattern| pattern_target(pattern, element)))
        };
        let reads = targets().filter_map(|target| match target {
            PatternTarget::Key(key, None) => Some(on_key(&key, StringAct::Get)),
            PatternTarget::Key(key, Some(field)) => {
                Some(on_key(&key, HashAct::Get { field: Bytes::copy_from_slice(field) }))
            }
            PatternTarget::Known(_) | PatternTarget::TooLong => None,
        });
        let mut answers = self.run(reads.map(exact))?.into_iter();
        let values = targets().map(|target| match target {
            PatternTarget::Key(..) => Ok(answers.next().and_then(text_of)),
            PatternTarget::Known(value) => Ok(value),
            PatternTarget::TooLong => Err(self.abort(Fault::ElementTooLong).into()),
        });
        values.collect()
    }
}
