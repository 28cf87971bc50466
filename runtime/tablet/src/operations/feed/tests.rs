//! Runs random commands on a tablet, and checks that its changes rebuild its keys in memory and on a standby.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::feed::CopyScope;
use dkc_cluster::ring::{ALL_SLOTS, SLOTS, slot_of};
use dkc_kv::change::{Change, ChangeForm, Edit, Element, KeyValue, Slots, packed_bytes};
use dkc_kv::standby::{Mode, Settings, StandbyAction, StandbyWrite};
use dkc_kv::{Operations, Reply, Write};
use dkc_resp::{Request, request};
use proptest::prelude::*;

use crate::rows::write_changes;
use crate::{Batch, CapturedChanges, EntryTerms, Item, Outcome, StorageLevel, Tablet};

const VALUE_MAX_BYTES: usize = 1 << 20;
const EVERY_SLOT: Slots = Slots { first: 0, last: (SLOTS - 1) as u16 };

/// Commands in which `K` is a key of the command's type, `N` a number, `V` a value, `*N` many numbers and
/// `*P` many pairs of them.
const COMMANDS: &str = "set sK V|set sK V px N|append sK V|setrange sK N00 V|setbit sK N000 1|del sK|\
    rpush lK *N|lpush lK V|lpop lK N|rpop lK|lset lK N V|linsert lK before N V|lrem lK 0 N|ltrim lK N -2|\
    lmove lK lK left right|hset hK *P|hset hK N V|hdel hK *N|hdel hK N|hpexpire hK N fields 2 N N|hpersist hK fields 1 N|\
    sadd eK *N|sadd eK N|srem eK *N|sunionstore eK eK eK|zadd zK *P|zincrby zK N N|zpopmin zK N|zremrangebyscore zK N N|\
    xadd xK * f V|xadd xK maxlen N * f V|xgroup create xK gK 0 mkstream|xreadgroup group gK cK count 3 streams xK >|\
    xautoclaim xK gK cK 0 0 count 2|xgroup delconsumer xK gK cK|xgroup destroy xK gK|xtrim xK maxlen 1|\
    rename lK lK|rename hK sK|copy zK {t}copy replace|copy xK {t}copy replace|pexpire lK N|pexpire hK N0|persist lK|del zK|del hK";

struct Replica {
    rows: BTreeMap<Vec<u8>, Bytes>,
    tablet: Tablet,
    segment: u64,
}

impl Replica {
    fn new() -> Replica {
        let rows = BTreeMap::new();
        let mut tablet = Tablet::open(&rows, VALUE_MAX_BYTES, ALL_SLOTS).unwrap();
        tablet.set_terms(EntryTerms {
            value_max_bytes: VALUE_MAX_BYTES,
            has_budget: true,
            starts: Some(StorageLevel::PagedStrings),
        });
        Replica { rows, tablet, segment: 0 }
    }

    fn standby() -> Replica {
        let mut standby = Replica::new();
        standby.drive(StandbyAction::Set(Settings { mode: Mode::Applying, ..Settings::default() }));
        standby
    }

    fn apply(&mut self, now_ms: u64, writes: Vec<Write>) -> (Vec<Outcome>, Vec<Change>) {
        let (outcomes, captured) = self.record(now_ms, writes, u64::MAX);
        (outcomes, decode(&captured, ChangeForm::Compact))
    }

    fn record(&mut self, now_ms: u64, writes: Vec<Write>, bytes_max: u64) -> (Vec<Outcome>, CapturedChanges) {
        let item = |write| Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        let batch = Batch { now_ms, epoch: 1, items: writes.into_iter().map(item).collect() };
        let (outcomes, rows) = self.tablet.apply(&self.rows, &batch).unwrap();
        let capture = self.tablet.capture(&self.rows, &rows).unwrap();
        write_changes(&mut self.rows, rows);
        (outcomes, self.tablet.finish_capture(&self.rows, capture, bytes_max).unwrap().unwrap())
    }

    fn drive(&mut self, action: StandbyAction) {
        let write = Write::Standby(Box::new(StandbyWrite { epoch: 1, slots: None, action }));
        loop {
            match &self.apply(0, vec![write.clone()]).0[0] {
                Outcome::Reply(Reply::NotStored) => {}
                outcome => return assert_eq!(*outcome, Outcome::Reply(Reply::Done)),
            }
        }
    }

    fn replay(&mut self, changes: Vec<Change>) {
        self.segment += 1;
        self.drive(StandbyAction::Apply(self.segment, (0..).zip(changes).collect()));
    }

    fn copy(&self) -> Vec<Change> {
        let scope = CopyScope { slots: EVERY_SLOT, buckets: vec![true], is_for_deletion: false };
        let (mut changes, mut cursor) = (Vec::new(), None);
        loop {
            let page = self.tablet.copy(&self.rows, &scope, cursor.as_ref()).unwrap();
            changes.extend(page.changes);
            let Some(next) = page.next else { return changes };
            cursor = Some(next);
        }
    }

    fn keys(&self) -> BTreeMap<Bytes, Vec<Edit>> {
        let mut model = Model::default();
        model.apply(self.copy());
        model.keys()
    }
}

fn decode(captured: &CapturedChanges, form: ChangeForm) -> Vec<Change> {
    captured
        .best_form_for(form, false)
        .unwrap()
        .iter()
        .flat_map(|change| change.decode_all().unwrap())
        .collect()
}

#[derive(Default)]
struct Model(BTreeMap<Bytes, KeyValue>);

impl Model {
    fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Key(key, Edit::Swap(other)) => {
                    let values =
                        [(other.clone(), self.0.remove(&key.bytes)), (key.bytes, self.0.remove(&other))];
                    self.0.extend(values.into_iter().filter_map(|(name, value)| Some((name, value?))));
                }
                Change::Key(key, edit) => self.0.entry(key.bytes).or_default().apply(edit).unwrap(),
                Change::Flush(..) => self.0.clear(),
            }
        }
    }

    fn keys(&self) -> BTreeMap<Bytes, Vec<Edit>> {
        let present = self.0.iter().filter(|(_, value)| !value.is_absent());
        present.map(|(key, value)| (key.clone(), value.clone().into_edits())).collect()
    }
}

fn write(line: &str) -> Write {
    let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Request::Operation(operation)) = request(&args, 0) else { panic!("{line}") };
    Write::Operations(Box::new(Operations::one(Namespace::default(), operation)))
}

fn command() -> impl Strategy<Value = String> {
    let templates = proptest::sample::select(COMMANDS.split('|').collect::<Vec<_>>());
    (templates, proptest::array::uniform8(1..600_usize)).prop_map(|(template, numbers)| {
        let word = |(word, number): (&str, &usize)| match word {
            "*N" => (0..*number).map(|it| it.to_string()).collect::<Vec<_>>().join(" "),
            "*P" => (0..*number).rev().map(|it| format!("{} {it}", it % 7)).collect::<Vec<_>>().join(" "),
            "V" => "v".repeat(*number),
            _ if word.ends_with('K') => format!("{{t}}{}{}", &word[..1], number % 2),
            _ => word.replace('N', &number.to_string()),
        };
        template.split(' ').zip(numbers.iter().cycle()).map(word).collect::<Vec<_>>().join(" ")
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn the_changes_of_any_batch_rebuild_the_keys(
        batches in proptest::collection::vec((proptest::collection::vec(command(), 0..6), 0..40_usize), 1..40),
    ) {
        let (mut primary, mut standby, mut model) = (Replica::new(), Replica::standby(), Model::default());
        for (now_ms, (lines, flush_at)) in (1..).map(|step| step * 40).zip(batches) {
            let mut writes: Vec<Write> = lines.iter().map(|line| write(line)).collect();
            if flush_at < writes.len() {
                writes.insert(flush_at, Write::Flush { namespace: Namespace::default(), after_ms: 0 });
            }
            let (_, mut changes) = primary.apply(now_ms, writes);
            // An expired key reaches the feed when the leader removes it.
            while primary.tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
                changes.extend(primary.apply(now_ms, Vec::new()).1);
            }
            standby.replay(changes.clone());
            model.apply(changes);
            let wanted = primary.keys();
            prop_assert!(model.keys() == wanted, "in memory, after {lines:?}");
            prop_assert!(standby.keys() == wanted, "on the standby, after {lines:?}");
        }
        let mut fresh = Replica::standby();
        fresh.replay(primary.copy());
        prop_assert!(fresh.keys() == primary.keys());
    }
}

#[test]
fn a_small_change_of_a_large_key_is_small_in_the_feed() {
    let many =
        |pattern: &str| (0..20_000).map(|it| pattern.replace('N', &it.to_string())).collect::<String>();
    for (large, small) in [
        (format!("rpush k{}", many(" N")), "lset k 10000 v|linsert k before 777 v|lpop k|ltrim k 5000 -5000"),
        (format!("hset k{}", many(" N N")), "hset k 5 v|hdel k 6|hpexpire k 9000 fields 1 7|pexpire k 9000"),
        (format!("zadd k{}", many(" N N")), "zincrby k 5000 5|zpopmin k"),
        (format!("sadd k{}", many(" N")), "sadd k v|srem k 5"),
        ("setrange k 900000 v".into(), "setbit k 77 1|append k v"),
    ] {
        let mut primary = Replica::new();
        primary.apply(1, vec![write(&large)]);
        for line in small.split('|') {
            let changes = primary.apply(2, vec![write(line)]).1;
            assert!(
                (2..40_000).contains(&packed_bytes(&changes)),
                "{line}: {} bytes",
                packed_bytes(&changes)
            );
        }
    }
}

/// A consumer may continue at a replica of another release.
#[test]
fn a_copy_divides_a_collection_at_the_same_elements_in_every_release() {
    // An element of this width counts as exactly 1 KiB.
    for (command, pattern, width) in
        [("rpush", " N", 1016_usize), ("sadd", " N", 1015), ("hset", " N v", 1014), ("zadd", " 1 N", 1007)]
    {
        for (width, wanted) in [(width, [256, 44]), (width + 1, [255, 45])] {
            let all: String = (0..300).map(|it| pattern.replace('N', &format!("{it:0>width$}"))).collect();
            let mut primary = Replica::new();
            primary.apply(1, vec![write(&format!("{command} k{all}"))]);
            let lengths = primary.copy().into_iter().map(|change| match change {
                Change::Key(_, Edit::Collection { elements, .. }) => elements.len(),
                other => panic!("{other:?}"),
            });
            assert_eq!(lengths.collect::<Vec<_>>(), wanted, "{command}");
        }
    }
}

#[test]
fn a_standby_refuses_an_inapplicable_change_again_when_it_is_resent_in_a_new_epoch() {
    let key = dkc_kv::Key { namespace: Namespace::default(), bytes: "absent".into() };
    let edit = Edit::StringParts { attributes: Default::default(), length: 1, parts: Vec::new() };
    let action = StandbyAction::Apply(1, vec![(0, Change::Key(key, edit))]);
    let mut standby = Replica::standby();
    for epoch in [1, 2] {
        let write = Write::Standby(Box::new(StandbyWrite { epoch, slots: None, action: action.clone() }));
        assert_eq!(standby.apply(0, vec![write]).0, [Outcome::Reply(Reply::WrongType)]);
    }
}

#[test]
fn a_write_in_the_entry_of_a_promotion_uses_the_present_time() {
    let mut standby = Replica::standby();
    let promote = Write::Standby(Box::new(StandbyWrite {
        epoch: 1,
        slots: None,
        action: StandbyAction::Set(Settings::default()),
    }));
    let changes = standby.apply(1_000_000, vec![promote, write("set k v px 5")]).1;
    assert!(
        matches!(&changes[..], [Change::Key(_, Edit::String(it, _))] if it.expires_at_ms == Some(1_000_005))
    );
}

#[test]
fn a_flush_of_some_slots_leaves_the_other_keys_of_a_standby() {
    let (mut primary, mut standby) = (Replica::new(), Replica::standby());
    standby.replay(primary.apply(1, (0..5_000).map(|number| write(&format!("set {number} v"))).collect()).1);
    let flushed = Slots { first: 100, last: 12_000 };
    standby.replay(vec![Change::Flush(Namespace::default(), flushed)]);
    let mut wanted = primary.keys();
    wanted.retain(|key, _| !flushed.contains(slot_of(&Namespace::default(), key).0));
    assert!(!wanted.is_empty() && standby.keys() == wanted);
}

/// A primary whose changes go to a standby in the compact form, and to a model in the full form.
struct Followed {
    primary: Replica,
    standby: Replica,
    model: Model,
}

impl Followed {
    fn new() -> Followed {
        Followed { primary: Replica::new(), standby: Replica::standby(), model: Model::default() }
    }

    /// Applies the commands, which `|` separates, in one entry. Checks that all three then have the same
    /// keys, and returns the compact form.
    fn run(&mut self, lines: &str) -> Vec<Change> {
        let captured = self.primary.record(1, lines.split('|').map(write).collect(), u64::MAX).1;
        let (changes, full) = (decode(&captured, ChangeForm::Compact), decode(&captured, ChangeForm::Full));
        assert!(full.iter().all(|change| change.gap_cause(ChangeForm::Full).is_none()));
        self.standby.replay(changes.clone());
        self.model.apply(full);
        let (wanted, start) = (self.primary.keys(), &lines[..lines.len().min(80)]);
        assert!(self.model.keys() == wanted, "in memory, after {start}");
        assert!(self.standby.keys() == wanted, "on the standby, after {start}");
        changes
    }
}

#[test]
fn a_hash_of_several_pages_keeps_the_insertion_order_of_its_fields() {
    // With the larger values, a copy of the hash takes several edits.
    for value_bytes in [100, 5_000] {
        let value = "v".repeat(value_bytes);
        let set = |numbers: std::ops::Range<u32>| {
            numbers.rev().fold("hset k".to_owned(), |line, number| format!("{line} {number} {value}"))
        };
        let mut followed = Followed::new();
        followed.run(&format!("{}|hpexpire k 9000 fields 1 150", set(100..200)));
        followed.run(&set(200..228));
        followed.run(&format!("hdel k 100 101|{}", set(300..302)));
        followed.run(&format!("hdel k 160|{}", set(160..161)));
        let first = (102..200).rev().filter(|number| *number != 160);
        let wanted: Vec<_> = first.chain((200..228).rev()).chain([301, 300, 160]).collect();
        let edits = followed.standby.keys().into_values().flatten();
        let elements = edits.flat_map(|edit| match edit {
            Edit::Collection { elements, .. } => elements,
            other => panic!("{other:?}"),
        });
        let numbers = elements.filter_map(|element| match element {
            Element::Field(name, _) => std::str::from_utf8(&name).ok()?.parse::<u32>().ok(),
            _ => None,
        });
        assert_eq!(numbers.collect::<Vec<_>>(), wanted);
    }
}

#[test]
fn a_rename_of_a_large_key_is_small_in_the_feed() {
    let many =
        |pattern: &str| (0..500).map(|it| pattern.replace('N', &format!("{it:0>200}"))).collect::<String>();
    for (create, edit) in [
        (format!("rpush K{}", many(" N")), "lset K 250 v"),
        (format!("hset K{}", many(" N v")), "hset K f v"),
        (format!("zadd K{}", many(" 1 N")), "zpopmin K"),
        (format!("sadd K{}", many(" N")), "sadd K v"),
        (format!("set K {}", many("N")), "pexpire K 9000"),
        (format!("set K {}|append K v", many("N")), "setbit K 77 1"),
    ] {
        let mut followed = Followed::new();
        let on = |lines: &str, key: &str| lines.replace('K', &format!("{{t}}{key}"));
        followed.run(&format!("{}|{}|{}", on(&create, "a"), on(&create, "b"), on(edit, "b")));
        let mut entries =
            vec!["rename {t}a {t}c".to_owned(), format!("rename {{t}}c {{t}}a|{}", on(edit, "a"))];
        // A string of one row has no identity, so only a removed key is found as its source.
        if !edit.starts_with("pexpire") {
            entries.push("rename {t}a {t}c|rename {t}b {t}a|rename {t}c {t}b".into());
            entries.push("rename {t}b {t}c|rename {t}a {t}b|set {t}a v".into());
        }
        entries.push("rename {t}b {t}a".into());
        for lines in entries {
            let changes = followed.run(&lines);
            assert!(changes[0].is_swap() && packed_bytes(&changes) < 10_000, "{lines}, with {edit}");
        }
        while followed.standby.tablet.next_expiry_ms().is_some() {
            followed.standby.apply(0, Vec::new());
        }
        assert!(followed.standby.keys() == followed.primary.keys(), "after the garbage is removed");
        assert_eq!(followed.standby.tablet.counted(), followed.primary.tablet.counted());
    }
}

#[test]
fn the_full_form_of_the_feed_includes_a_renamed_hash_with_few_large_fields() {
    let mut primary = Replica::new();
    let fields: String = (0..100).map(|field| format!(" f{field} {}", "v".repeat(2_000))).collect();
    primary.apply(1, vec![write(&format!("hset {{t}}a{fields}"))]);
    let captured = primary.record(1, vec![write("rename {t}a {t}b")], u64::MAX).1;
    let mut model = Model::default();
    model.apply(decode(&captured, ChangeForm::Full));
    assert!(model.keys() == primary.keys());
}

#[test]
fn a_small_change_of_a_string_of_one_row_is_small_in_the_feed() {
    let mut followed = Followed::new();
    for line in
        ["setrange k 70000 w", "append k w", "setbit k 900000 1", "bitfield k set u8 8 0", "pexpire k 9000"]
    {
        followed.run(&format!("del k|set k {}", "v".repeat(100_000)));
        assert!(packed_bytes(&followed.run(line)) < 10_000, "{line}");
    }
    assert!(packed_bytes(&followed.run("setrange sparse 900000 w")) < 10_000);
}

#[test]
fn a_key_too_large_for_the_feed_becomes_a_named_gap_and_other_changes_are_kept() {
    let mut primary = Replica::new();
    primary.apply(1, vec![write(&format!("rpush {{t}}a{}", " element".repeat(20_000)))]);
    let mut record = |lines: &str| primary.record(1, lines.split('|').map(write).collect(), 50_000).1;
    let causes = |captured: &CapturedChanges, form: ChangeForm| -> Vec<String> {
        decode(captured, form).iter().filter_map(|change| change.gap_cause(form)).collect()
    };
    let renamed = record("rename {t}a {t}b");
    assert!(causes(&renamed, ChangeForm::Compact).is_empty());
    assert!(matches!(&causes(&renamed, ChangeForm::Full)[..], [cause] if cause.starts_with(r#"key "{t}b""#)));
    assert!(renamed.best_form_for(ChangeForm::Compact, true).is_none(), "a cursor refers to the full form");
    for lines in
        ["copy {t}b {t}c|set small v".to_owned(), format!("set {{t}}c {}|del small", "v".repeat(200_000))]
    {
        let captured = record(&lines);
        assert!(
            matches!(&causes(&captured, ChangeForm::Compact)[..], [cause] if cause.starts_with(r#"key "{t}c""#))
        );
        assert_eq!(decode(&captured, ChangeForm::Compact).len(), 2, "the other key's change is kept");
    }
}

#[test]
fn long_members_reach_a_standby_and_stay_out_of_the_cursors_of_a_copy() {
    let mut followed = Followed::new();
    followed.primary.tablet.start_with_next_batch(dkc_kv::Capability::LargeElements);
    let name = |end: u8| format!("{}{end}", "m".repeat(VALUE_MAX_BYTES - 1));
    for end in 1..=3 {
        let name = name(end);
        followed.run(&format!("sadd e {name}|zadd z 1 {name}|hset h {name} v|hpexpire h 99 fields 1 {name}"));
    }
    followed.run(&format!("zadd z 2 {}|srem e {}|hdel h {}", name(1), name(2), name(3)));
    let Replica { tablet, rows, .. } = &followed.primary;
    let scope = CopyScope { slots: EVERY_SLOT, buckets: vec![true], is_for_deletion: false };
    let (mut cursor, mut within_keys) = (None, 0);
    while let Some(next) = tablet.copy(rows, &scope, cursor.as_ref()).unwrap().next {
        assert!(next.within.as_ref().is_none_or(|within| within.len() < 16));
        within_keys += usize::from(next.within.is_some());
        cursor = Some(next);
    }
    assert!(within_keys >= 3);
    let mut copied = Replica::standby();
    copied.replay(followed.primary.copy());
    assert!(copied.keys() == followed.model.keys());
}
