//! Evaluates a request command by command, and chooses the way in which each one crosses slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::operation::{
    Act, Combination, CompoundAct, GeoAct, HyperLogLogAct, KeyAct, ListAct, NamespaceAct, Script, SetAct,
    SortedSetAct, StreamAct, StringAct,
};
use dkc_kv::quota::may_grow;
use dkc_kv::{Fault, Key, OPERATIONS_MAX_BYTES, Operation, Operations, Value};

use super::engine::{Answer, Engine, checked, exact, into_reply};
use crate::evaluation::ScriptAbort;
use crate::evaluation::host::{Executor, check_growth, run_script};
use crate::operations::whole_value::Cause;
use crate::operations::{compound_writes, join_answers};

/// Returns whether a draft can run the operation unchanged.
fn is_direct(namespace: &Namespace, operation: &Operation) -> bool {
    let is_with_first = |key: &Bytes| slot_of(namespace, key) == slot_of(namespace, &operation.key);
    (operation.act.may_span_slots() || matches!(operation.act, Act::Namespace(NamespaceAct::Events)))
        && operation.keys().skip(1).all(is_with_first)
}

impl Engine<'_> {
    pub(super) fn evaluate(&mut self) -> Answer {
        let (request, mut commands) = (self.request, self.request.commands());
        if let Some(target) = request.transfer_target() {
            self.drafts.require_space();
            return self.transfer(&commands[0], &target);
        }
        if request.has(|act| may_grow(act) && !matches!(act, Act::Script(_))) {
            self.drafts.require_space();
        }
        // The command in another namespace runs first, because its error must prevent all other commands.
        let mut last_answer = None;
        if let Some(TransactionStep::InNamespace { namespace, must_be_absent }) = request.step()
            && *namespace != self.namespace
            && let Some(last) = commands.split_off_last()
        {
            if *must_be_absent && self.in_namespace(namespace, |engine| engine.exists(&last.key))? {
                return Ok(Value::NilArray);
            }
            last_answer = Some(self.in_namespace(namespace, |engine| engine.command(last))?);
        }
        let mut answers = self.commands(commands)?;
        answers.extend(last_answer);
        Ok(join_answers(request, answers))
    }

    /// Consecutive commands that each stay in one slot share a round.
    fn commands(&mut self, mut commands: &[Operation]) -> Result<Vec<Value>, ScriptAbort> {
        let (mut answers, mut bytes, mut sources) = (Vec::new(), 0, BTreeMap::new());
        while let Some(first) = commands.first() {
            let direct = commands.iter().take_while(|command| is_direct(&self.namespace, command)).count();
            let more = match &first.act {
                _ if direct > 0 => self.run(commands[..direct].iter().cloned().map(exact))?,
                Act::Script(script) => {
                    let source = sources.entry(&script.digest).or_insert(&script.source);
                    let script = Script { source: (*source).clone(), ..(**script).clone() };
                    self.script_slots = first.keys().map(|key| slot_of(&self.namespace, key)).collect();
                    vec![run_script(self, self.leader, &script)?.answer]
                }
                _ => vec![into_reply(self.command(first))?],
            };
            bytes += more.iter().map(Value::size_bytes).sum::<usize>();
            if bytes > OPERATIONS_MAX_BYTES {
                return Err(self.abort(Fault::AnswerTooLarge));
            }
            commands = &commands[direct.max(1)..];
            answers.extend(more);
        }
        Ok(answers)
    }

    fn command(&mut self, command: &Operation) -> Answer {
        use SortedSetAct as Sorted;
        use StringAct as Text;
        if is_direct(&self.namespace, command) {
            return self.run_one(command.clone());
        }
        let key = &command.key;
        match &command.act {
            Act::String(Text::SetMany { value, others, only_if_none }) => {
                self.set_many(command, value, others, *only_if_none)
            }
            Act::String(Text::LongestCommon { .. } | Text::CommonRanges { .. })
            | Act::HyperLogLog(HyperLogLogAct::Count(_)) => self.on_strings(command, None),
            Act::String(Text::BitOperation { .. }) => self.on_strings(command, Some(Cause::BitOperation)),
            Act::HyperLogLog(HyperLogLogAct::Merge(_)) => {
                self.on_strings(command, Some(Cause::HyperLogLogMerge))
            }
            Act::Key(KeyAct::Rename { to, .. } | KeyAct::Copy { to, .. }) => {
                self.transfer(command, &Key { namespace: self.namespace.clone(), bytes: to.clone() })
            }
            Act::List(ListAct::Move { to, from_end, to_end }) => {
                self.move_element(key, to, *from_end, *to_end)
            }
            Act::Set(SetAct::Move { to, member }) => self.move_member(key, to, member),
            &Act::List(ListAct::PopOne { end, .. }) => {
                self.pop_first(command, ListAct::PopOne { others: Vec::new(), end }.into())
            }
            &Act::List(ListAct::PopFirst { end, count, .. }) => {
                self.pop_first(command, ListAct::PopFirst { others: Vec::new(), end, count }.into())
            }
            &Act::SortedSet(Sorted::PopOne { is_highest, .. }) => {
                self.pop_first(command, Sorted::PopOne { others: Vec::new(), is_highest }.into())
            }
            &Act::SortedSet(Sorted::PopFirst { is_highest, count, .. }) => {
                self.pop_first(command, Sorted::PopFirst { others: Vec::new(), is_highest, count }.into())
            }
            Act::Set(SetAct::Combine { combination, .. } | SetAct::CombineInto { combination, .. }) => {
                self.on_sets(command, *combination)
            }
            Act::SortedSet(Sorted::Merged { merge, .. } | Sorted::MergeInto { merge }) => {
                self.on_sets(command, merge.combination)
            }
            Act::Set(SetAct::IntersectionLength { .. })
            | Act::SortedSet(Sorted::IntersectionLength { .. }) => {
                self.on_sets(command, Combination::Intersection)
            }
            &Act::SortedSet(Sorted::RangeInto { ref source, ref which, is_reverse, part }) => self
                .store_range(
                    source,
                    Sorted::Range { which: which.clone(), is_reverse, part, with_scores: true },
                    key,
                ),
            Act::Geo(GeoAct::Search(search)) => self.store_places(key, search),
            Act::Sort(sort) => self.sort(key, sort),
            &Act::Stream(StreamAct::Read { ref after, count, .. }) => {
                let read = |id| StreamAct::Read { others: Vec::new(), after: vec![id], count }.into();
                self.read_streams(command, after.iter().copied().map(read).collect())
            }
            Act::Stream(StreamAct::ReadGroup { after, count, reader, needs_ack, .. }) => {
                self.read_group(command, after, *count, reader, *needs_ack)
            }
            Act::Stream(StreamAct::LastIds { .. }) => self.last_ids(command),
            Act::Stream(StreamAct::HasUndelivered { group, .. }) => {
                let ask = StreamAct::HasUndelivered { others: Vec::new(), group: group.clone() };
                Ok(Value::flag(self.find_key(command, ask.into(), true)?.is_some()))
            }
            Act::Publish(message) => {
                self.write(vec![command.clone()])?;
                Ok(Value::Integer(self.leader.receivers(&self.namespace, message) as i64))
            }
            Act::Compound(act) => match &**act {
                CompoundAct::SetMany { value, others, condition, expiry } => {
                    self.write_if(command, *condition, command.set_each(value, others, *expiry))
                }
                &CompoundAct::ReadStreams { ref starts, count, .. } => {
                    let read = |start| {
                        CompoundAct::ReadStreams { others: Vec::new(), starts: vec![start], count }.into()
                    };
                    self.read_streams(command, starts.iter().copied().map(read).collect())
                }
                CompoundAct::SetIf { .. }
                | CompoundAct::SelectBits { .. }
                | CompoundAct::TrimReferenced { .. } => checked(compound_writes::carry_out(self, command)?),
                _ => self.key_by_key(command),
            },
            _ => self.key_by_key(command),
        }
    }
}

impl Executor for Engine<'_> {
    const SPANS_SLOTS: bool = true;

    fn request(&self) -> &Operations {
        self.request
    }

    fn now_ms(&self) -> u64 {
        self.drafts.now_ms()
    }

    fn reaches(&self, key: &[u8]) -> bool {
        self.script_slots.contains(&slot_of(&self.namespace, key))
    }

    fn execute(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        let answer = into_reply(self.command(&operation))?;
        check_growth(self.growth_bytes()).map(|()| answer)
    }

    fn count_message(&mut self, publish: &Operation) -> Result<(), ScriptAbort> {
        self.charge(publish)
    }

    fn writes(&self) -> u64 {
        self.drafts.changes().writes
    }

    fn growth_bytes(&self) -> u64 {
        self.drafts.changes().growth_bytes.max(0) as u64
    }

    fn require_space(&mut self) {
        self.drafts.require_space();
    }
}
