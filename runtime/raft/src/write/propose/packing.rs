//! Chooses the queued writes that go into one entry.

use bytes::Bytes;
use dkc_cluster::wire::Answer;
use dkc_tablet::Batch;
use tokio::time::Instant;

use crate::chain::{FrameEnd, Stage};
use crate::limits::BATCH_BYTES_MAX;
use crate::respond::ReplySender;
use crate::write::queued::{AdmittedWrite, QueuedWrite};
use crate::write_budget::WriteReservation;

/// The most commands in one entry, unless one request has more. Readers wait while an entry is applied, so it
/// must stay small.
pub(super) const BATCH_ITEMS_MAX: usize = 4096;

pub(super) type PendingReplies = Vec<PendingWriteReply>;

/// The caller that waits for one write of a proposed entry.
pub(super) struct PendingWriteReply {
    pub respond: ReplySender,
    /// See [`QueuedWrite::encoded`].
    pub encoded: Option<Bytes>,
    pub until: Instant,
    pub reply_is_bounded: bool,
    /// False for the later writes of a run.
    pub begins_request: bool,
    /// Keeps the write's memory reserved until it is answered.
    pub reservation: WriteReservation,
}

/// Keeps scripts and the decisions that hold locks in different entries, because a decision could not be
/// withdrawn while a script of its entry runs. The kind that comes second moves to the end, and so goes first
/// in the next entry. Returns the number of the other writes.
pub(super) fn separate_decisions(ready: &mut [AdmittedWrite]) -> usize {
    let is_decision = |queued: &AdmittedWrite| queued.write.respond.is_withdrawable();
    let has_script = |queued: &AdmittedWrite| queued.all().any(|one| one.write.item.write.has_script());
    let Some(first) = ready.iter().position(is_decision) else { return ready.len() };
    let is_script_first = ready[..first].iter().any(has_script);
    let must_wait =
        |queued: &AdmittedWrite| if is_script_first { is_decision(queued) } else { has_script(queued) };
    ready.sort_by_cached_key(must_wait);
    ready.partition_point(|queued| !must_wait(queued))
}

/// Takes the writes for the next entry from the front of the queue. They have the same epoch and fit the
/// limits of one entry. Writes that are withdrawn or past their deadline are answered with `Busy`. So is a
/// chained frame whose predecessor has not succeeded. With `is_ahead`, it is enough that the predecessor is
/// in the entry in flight. The caller sets the batch's time.
pub(super) fn next_batch(
    waiting: &mut Vec<AdmittedWrite>,
    count_max: usize,
    is_ahead: bool,
) -> (Batch, PendingReplies) {
    let now = Instant::now();
    let count = count_fitting(waiting).min(count_max);
    let writes: usize = waiting[..count].iter().map(|request| 1 + request.followers.len()).sum();
    let mut batch = Batch { now_ms: 0, epoch: waiting[0].write.epoch, items: Vec::with_capacity(writes + 1) };
    let mut taken = PendingReplies::with_capacity(writes);
    let mut take = |write: QueuedWrite, reservation, begins_request| {
        let QueuedWrite { item, encoded, until, reply_is_bounded, respond, .. } = write;
        // The writes of a run have the same deadline, so they expire together.
        if until <= now || !respond.claim() {
            respond.send(Answer::Busy);
        } else {
            respond.frame_end().into_iter().for_each(FrameEnd::note_entry);
            batch.items.push(item);
            taken.push(PendingWriteReply {
                respond,
                encoded,
                until,
                reply_is_bounded,
                begins_request,
                reservation,
            });
        }
    };
    for first in waiting.drain(..count) {
        let before = first.write.respond.predecessor_stage();
        if before != Stage::Succeeded && !(is_ahead && before == Stage::InEntry) {
            first.answer_all(&Answer::Busy);
            continue;
        }
        take(first.write, first.reservation, true);
        first.followers.into_iter().for_each(|next| take(next.write, next.reservation, false));
    }
    (batch, taken)
}

/// Returns how many single writes and whole runs fit into one entry. The first always fits.
pub(super) fn count_fitting(waiting: &[AdmittedWrite]) -> usize {
    let (mut count, mut items, mut bytes) = (0, 0, 0);
    for queued in waiting {
        items += queued.command_count();
        bytes += queued.reserved_bytes();
        let exceeds_limits = items > BATCH_ITEMS_MAX || bytes > BATCH_BYTES_MAX;
        if count > 0 && (exceeds_limits || queued.write.epoch != waiting[0].write.epoch) {
            break;
        }
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dkc_base::ids::NAME_MAX_BYTES;
    use dkc_kv::operation::{Act, Operation, Operations};
    use dkc_kv::{
        Adjustment, Command, Delta, Expiry, Initial, KEY_MAX_BYTES, Key, StoreMode, VALUE_MAX_BYTES_LIMIT,
        Write,
    };
    use dkc_tablet::Item;
    use proptest::prelude::*;

    use super::*;
    use crate::chain::ChainLink;
    use crate::limits::ENTRY_MAX_BYTES;
    use crate::respond::WriteClaim;
    use crate::write_budget::WriteBudget;

    fn size_bytes(write: &Write) -> usize {
        let item = Item { session: 1, sequence: 1, answered_below: 0, is_retry: false, write: write.clone() };
        QueuedWrite::new(item, 1, Instant::now(), ReplySender::nobody()).size_bytes()
    }

    fn reservation_for(write: &Write) -> WriteReservation {
        WriteBudget::new(0).take(size_bytes(write)).expect("nothing else is there")
    }

    fn write(sequence: u64, value_bytes: usize, is_late: bool) -> AdmittedWrite {
        let key = Key { namespace: Default::default(), bytes: Bytes::from_static(b"k") };
        let value = Bytes::from(vec![0; value_bytes]);
        let write = Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value };
        let until = if is_late { Instant::now() } else { Instant::now() + Duration::from_secs(60) };
        let item = Item { session: 1, sequence, answered_below: 0, is_retry: false, write };
        let (reservation, respond) = (reservation_for(&item.write), ReplySender::nobody());
        AdmittedWrite::new(QueuedWrite::new(item, 1, until, respond), reservation)
    }

    fn check(sizes: &[(usize, bool)], want_batches: &[&[u64]]) {
        let sizes = sizes.iter().enumerate();
        let mut waiting: Vec<AdmittedWrite> =
            sizes.map(|(sequence, (bytes, is_late))| write(sequence as u64, *bytes, *is_late)).collect();
        let mut batches = Vec::new();
        while !waiting.is_empty() {
            let (batch, _) = next_batch(&mut waiting, usize::MAX, false);
            batches.push(batch.items.iter().map(|item| item.sequence).collect::<Vec<_>>());
        }
        assert_eq!(batches, want_batches);
    }

    #[test]
    fn queued_writes_become_one_entry_within_the_byte_limits() {
        check(&[(10, false), (10, false), (10, false)], &[&[0, 1, 2]]);
        let half = BATCH_BYTES_MAX / 2;
        check(&[(half, false), (half, false), (half, false)], &[&[0], &[1], &[2]]);
        check(&[(BATCH_BYTES_MAX * 2, false), (10, false)], &[&[0], &[1]]);
        check(&[(10, false), (BATCH_BYTES_MAX * 2, false), (10, false)], &[&[0], &[1], &[2]]);
    }

    fn write_of(kind: usize, key_bytes: usize, value: Bytes) -> Write {
        let key = Key {
            namespace: "n".repeat(NAME_MAX_BYTES).parse().unwrap(),
            bytes: vec![b'k'; key_bytes].into(),
        };
        let (expiry, version) = (Expiry::At(u64::MAX), Some(u64::MAX));
        let initial = Some(Initial { value: value.clone(), expiry });
        let delta = Delta::Unsigned { by: u64::MAX, is_decrement: true };
        let adjustment = Box::new(Adjustment { delta, initial, version, expiry: Some(expiry) });
        match kind {
            0 => Write::Store { key, mode: StoreMode::PrependIf(u64::MAX), flags: u32::MAX, expiry, value },
            1 => Write::Adjust { key, adjustment },
            2 => Write::Delete { key, version },
            _ => Write::GetAndTouch { key, expiry },
        }
    }

    fn near(limit: usize) -> impl Strategy<Value = usize> {
        prop_oneof![limit - 2..=limit + 2, Just(0), Just(limit / 2)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Every admitted write makes an entry that fits into an append request, even together with other
        /// entries. The test tries sizes on both sides of every limit.
        #[test]
        fn every_admitted_write_fits_into_an_append_request(
            kind in 0..4_usize,
            key_bytes in near(KEY_MAX_BYTES),
            (limit, value_bytes) in prop_oneof![Just(1024_usize), Just(1024 * 1024), Just(VALUE_MAX_BYTES_LIMIT)]
                .prop_flat_map(|limit| (Just(limit), near(limit))),
        ) {
            let write = write_of(kind, key_bytes, vec![0; value_bytes].into());
            let carried = if kind < 2 { value_bytes } else { 0 };
            let is_within = key_bytes <= KEY_MAX_BYTES && carried <= limit;
            prop_assert_eq!(write.check_limits(limit).is_ok(), is_within);
            prop_assert_eq!(Command::Write(write.clone()).check_limits(limit).is_ok(), is_within);
            let bound = size_bytes(&write);
            let item = Item { session: 1, sequence: u64::MAX, answered_below: 0, is_retry: true, write };
            let one = Batch { now_ms: 1, epoch: 1, items: vec![item.clone()] }.encode().len();
            let two = Batch { now_ms: 1, epoch: 1, items: vec![item.clone(), item] }.encode().len();
            prop_assert!(two - one <= bound, "{} bytes, thought to be at most {bound}", two - one);
            prop_assert!(!is_within || one <= ENTRY_MAX_BYTES);
        }
    }

    #[test]
    fn values_of_every_kind_of_write_count_towards_the_entry_size_limit() {
        let value = Bytes::from(vec![b'1'; BATCH_BYTES_MAX / 2]);
        let waiting: Vec<AdmittedWrite> = (0..3)
            .map(|sequence| {
                let (mut queued, adjust) = (write(sequence, 0, false), write_of(1, 1, value.clone()));
                queued.reservation = reservation_for(&adjust);
                queued.write.item.write = adjust;
                queued
            })
            .collect();
        assert_eq!(count_fitting(&waiting), 1);
    }

    #[test]
    fn a_run_of_writes_stays_in_one_log_entry() {
        let third = BATCH_BYTES_MAX / 3;
        let run = AdmittedWrite { followers: vec![write(2, third, false)], ..write(1, third, false) };
        let mut waiting = vec![write(0, third, false), run, write(3, 10, false)];
        let mut next = || {
            next_batch(&mut waiting, usize::MAX, false)
                .0
                .items
                .iter()
                .map(|item| item.sequence)
                .collect::<Vec<_>>()
        };
        assert_eq!([next(), next()], [vec![0], vec![1, 2, 3]]);
    }

    fn decision(sequence: u64, claim: &WriteClaim) -> AdmittedWrite {
        let mut queued = write(sequence, 0, false);
        queued.write.respond = ReplySender::withdrawable(claim.clone()).0;
        queued
    }

    #[test]
    fn a_decision_is_either_withdrawn_or_proposed() {
        let (early, late) = (WriteClaim::default(), WriteClaim::default());
        let mut waiting = vec![decision(0, &early), decision(1, &late)];
        assert!(early.take());
        let (batch, _) = next_batch(&mut waiting, usize::MAX, false);
        assert_eq!(Vec::from_iter(batch.items.iter().map(|item| item.sequence)), [1]);
        assert!(!late.take());
    }

    #[test]
    fn scripts_and_decisions_take_turns() {
        let queued = |(kind, sequence): (char, u64)| {
            let mut queued = write(sequence, 0, false);
            if kind == 's' {
                let script = Operation { key: "k".into(), act: Act::Script(Box::default()) };
                queued.write.item.write =
                    Write::Operations(Box::new(Operations::one(Default::default(), script)));
            }
            if kind == 'd' { decision(sequence, &WriteClaim::default()) } else { queued }
        };
        for (kinds, order, count) in
            [("swsw", [0, 1, 2, 3], 4), ("sdws", [0, 2, 3, 1], 3), ("dssd", [0, 3, 1, 2], 2)]
        {
            let mut ready = Vec::from_iter(kinds.chars().zip(0..).map(queued));
            assert_eq!(separate_decisions(&mut ready), count, "{kinds}");
            assert_eq!(Vec::from_iter(ready.iter().map(|one| one.write.item.sequence)), order, "{kinds}");
        }
    }

    #[test]
    fn a_chained_frame_joins_an_entry_only_after_its_predecessor() {
        let (succeed, fail) = (Answer::Reply(dkc_kv::Reply::Done), Answer::Busy);
        for (is_in_entry, answer, want) in [
            (false, None, [false, false]),
            (true, None, [false, true]),
            (true, Some(succeed), [true, true]),
            (true, Some(fail), [false, false]),
        ] {
            let (end, predecessor) = FrameEnd::new(false);
            if is_in_entry {
                end.note_entry();
            }
            answer.iter().for_each(|answer| end.note_answer(answer));
            let count_taken = |is_ahead| {
                let mut run = AdmittedWrite { followers: vec![write(2, 0, false)], ..write(1, 0, false) };
                run.write.respond.join_chain(ChainLink { predecessor: Some(predecessor.clone()), end: None });
                next_batch(&mut vec![run], usize::MAX, is_ahead).0.items.len()
            };
            assert_eq!(
                [false, true].map(count_taken),
                want.map(|is_taken| 2 * usize::from(is_taken)),
                "{answer:?}"
            );
        }
    }

    #[test]
    fn an_abandoned_write_is_not_proposed() {
        check(&[(10, true), (10, false), (10, true)], &[&[1]]);
    }
}
