//! Compares lists, hashes, sets and sorted sets with a model of plain collections. The answers must match,
//! the replicas must be identical, and the rows must be consistent after every batch.

mod golden_rows;
mod layouts;
mod strings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::operation::{
    Act, AddHow, End, HashAct, KeyAct, ListAct, Operation, Operations, SetAct, SortedSetAct, Span,
};
use dkc_kv::{Expiry, Fault, Key, Read, Reply, Score, StoreMode, Value, Write};
use dkc_resp::{Request, request};
use proptest::prelude::*;

use crate::head::Head;
use crate::rows::{
    KIND_DATA, KIND_ELEMENT, KIND_GARBAGE, decode_record, split_data_row, state_hash, write_changes,
};
use crate::tree::Target;
use crate::{Batch, EntryTerms, Item, Outcome, StorageLevel, Tablet};

type Map = BTreeMap<Vec<u8>, Bytes>;

const VALUE_MAX_BYTES: usize = 1000;

#[derive(Debug, Clone, PartialEq)]
enum Holds {
    Text(Bytes),
    List(VecDeque<Bytes>),
    Hash(Vec<(Bytes, Bytes)>),
    Set(BTreeSet<Bytes>),
    Sorted(BTreeMap<Bytes, i64>),
}

struct Replica {
    rows: Map,
    tablet: Tablet,
}

impl Replica {
    fn new() -> Replica {
        let rows = Map::new();
        let tablet = Tablet::open(&rows, VALUE_MAX_BYTES, ALL_SLOTS).unwrap();
        Replica { rows, tablet }
    }

    fn with_trees() -> Replica {
        let mut replica = Replica::new();
        replica.start_trees();
        replica
    }

    fn start_trees(&mut self) {
        self.tablet.set_terms(EntryTerms {
            value_max_bytes: VALUE_MAX_BYTES,
            has_budget: true,
            starts: Some(StorageLevel::Trees),
        });
        self.apply(0, &[]);
    }

    /// The number and size of the elements in a tree, and the number of its pages.
    fn measure_tree(&self, place: &[u8], head: &Head) -> (u64, u64, usize) {
        let (mut elements, mut bytes, pages) = (0, 0, std::cell::Cell::new(0));
        let read = |number: u64| -> Result<_, dkc_kv::codec::BadBytes> {
            pages.set(pages.get() + 1);
            let row = self.rows.get(&[&[KIND_ELEMENT], place, &[0], &number.to_be_bytes()].concat());
            Ok(row.cloned().map(crate::page::Page::decode).transpose()?.map(std::borrow::Cow::Owned))
        };
        let mut count = |key: &[u8], value: &[u8]| {
            if key.first().is_none_or(|mark| *mark == b'e') {
                elements += 1;
                bytes += (key.len().checked_sub(1).unwrap_or(8) + value.len()) as u64;
            }
            true
        };
        if let Some(contents) = &head.contents {
            contents.tree.scan(&read, Target::Rank(0), &mut count).unwrap();
        }
        (elements, bytes, pages.get())
    }

    fn reopen(&mut self) {
        self.tablet = Tablet::open(&self.rows, VALUE_MAX_BYTES, ALL_SLOTS).unwrap();
    }

    fn apply(&mut self, now_ms: u64, writes: &[Write]) -> Vec<Outcome> {
        let item = |write: &Write| Item {
            session: 0,
            sequence: 0,
            answered_below: 0,
            is_retry: false,
            write: write.clone(),
        };
        let batch = Batch { now_ms, epoch: 1, items: writes.iter().map(item).collect() };
        let (outcomes, changes) = self.tablet.apply(&self.rows, &batch).unwrap();
        write_changes(&mut self.rows, changes);
        outcomes
    }

    fn of_kind(&self, kind: u8) -> impl Iterator<Item = (&Vec<u8>, &Bytes)> {
        self.rows.iter().filter(move |(row, _)| row[0] == kind)
    }

    /// Every element has a head or is garbage, heads count their elements, and the namespace counts the
    /// heads.
    fn check_rows(&self) {
        let (mut wanted, mut got) = (BTreeMap::new(), BTreeMap::new());
        let (mut records, mut bytes) = (0, 0);
        for (row, value) in self.of_kind(KIND_DATA) {
            let record = decode_record(value).unwrap();
            records += 1;
            bytes += split_data_row(row).unwrap().1.len() as u64;
            if let Some(head) = Head::of_row(value).unwrap() {
                assert!(head.elements > 0);
                bytes += head.counted_bytes();
                let place = [&row[1..3], &head.id.to_be_bytes()].concat();
                let (elements, element_bytes, pages) = self.measure_tree(&place, &head);
                got.insert(place.clone(), (elements, element_bytes, 0));
                wanted.insert(place, (head.elements, head.bytes, pages));
            } else {
                bytes += record.value.len() as u64;
            }
        }
        let garbage: BTreeSet<Vec<u8>> =
            self.of_kind(KIND_GARBAGE).map(|(row, _)| row[1..].to_vec()).collect();
        for (row, value) in self.of_kind(KIND_ELEMENT) {
            let place = row[1..11].to_vec();
            assert!(
                wanted.contains_key(&place) != garbage.contains(&place),
                "an element with a head or garbage"
            );
            match (row[11], got.get_mut(&place)) {
                (0, Some((.., pages))) => *pages += 1,
                (b'e', Some((elements, bytes, _))) => {
                    *elements += 1;
                    *bytes += (row.len() - 12 + value.len()) as u64;
                }
                _ => {}
            }
        }
        assert_eq!(got, wanted);
        let counted = self
            .tablet
            .read(&self.rows, &Read::Count { namespace: Namespace::default() }, u32::MAX)
            .unwrap()
            .unwrap();
        assert_eq!(counted, Reply::Count { records, bytes });
    }
}

fn key(n: u8) -> Bytes {
    Bytes::from(format!("{{t}}{n}"))
}

fn write(key: &Bytes, act: Act) -> Write {
    let operation = Operation { key: key.clone(), act };
    Write::Operations(Box::new(Operations::one(Namespace::default(), operation)))
}

#[derive(Debug, Clone)]
enum Do {
    Push(u8, End, Vec<Bytes>),
    Pop(u8, End),
    Remove(u8, Bytes),
    Trim(u8, Span),
    SetField(u8, Bytes, Bytes),
    DeleteField(u8, Bytes),
    AddMember(u8, Bytes),
    RemoveMember(u8, Bytes),
    Score(u8, i64, Bytes),
    PopLowest(u8),
    Rename(u8, u8),
    Copy(u8, u8),
    Delete(u8),
    Store(u8, Bytes),
    Expire(u8),
    Flush,
}

impl Do {
    fn write(&self) -> Write {
        match self.clone() {
            Do::Push(n, end, elements) => {
                write(&key(n), Act::List(ListAct::Push { end, elements, only_if_present: false }))
            }
            Do::Pop(n, end) => write(&key(n), Act::List(ListAct::Pop { end, count: None })),
            Do::Remove(n, element) => write(&key(n), Act::List(ListAct::Remove { count: 0, element })),
            Do::Trim(n, span) => write(&key(n), Act::List(ListAct::Trim { span })),
            Do::SetField(n, field, value) => {
                write(&key(n), Act::Hash(HashAct::Set { pairs: vec![(field, value)], says_okay: false }))
            }
            Do::DeleteField(n, field) => write(&key(n), Act::Hash(HashAct::Delete { fields: vec![field] })),
            Do::AddMember(n, member) => write(&key(n), Act::Set(SetAct::Add { members: vec![member] })),
            Do::RemoveMember(n, member) => write(&key(n), Act::Set(SetAct::Remove { members: vec![member] })),
            Do::Score(n, score, member) => {
                let elements = vec![(Score(score as f64), member)];
                write(&key(n), Act::SortedSet(SortedSetAct::Add { how: AddHow::default(), elements }))
            }
            Do::PopLowest(n) => {
                write(&key(n), Act::SortedSet(SortedSetAct::Pop { is_highest: false, count: Some(1) }))
            }
            Do::Rename(n, to) => {
                write(&key(n), Act::Key(KeyAct::Rename { to: key(to), only_if_absent: false }))
            }
            Do::Copy(n, to) => write(&key(n), Act::Key(KeyAct::Copy { to: key(to), replaces: true })),
            Do::Delete(n) => write(&key(n), Act::Key(KeyAct::Delete { others: vec![] })),
            Do::Store(n, value) => Write::Store {
                key: Key { namespace: Namespace::default(), bytes: key(n) },
                mode: StoreMode::Set,
                flags: 0,
                expiry: Expiry::Never,
                value,
            },
            Do::Expire(n) => {
                write(&key(n), Act::Key(KeyAct::Expire { expiry: Expiry::At(1), condition: None }))
            }
            Do::Flush => Write::Flush { namespace: Namespace::default(), after_ms: 0 },
        }
    }
}

#[derive(Default)]
struct Model(BTreeMap<u8, Holds>);

/// Returns the key's collection, creating it if absent. Another type is a fault.
macro_rules! holds {
    ($model:expr, $n:expr, $kind:ident) => {
        match $model.0.entry($n).or_insert_with(|| Holds::$kind(Default::default())) {
            Holds::$kind(inner) => inner,
            _ => return Value::Fault(Fault::WrongType),
        }
    };
}

impl Model {
    fn carry_out(&mut self, action: &Do) -> Value {
        let value = self.change(action);
        self.0.retain(|_, holds| match holds {
            Holds::Text(_) => true,
            Holds::List(inner) => !inner.is_empty(),
            Holds::Hash(inner) => !inner.is_empty(),
            Holds::Set(inner) => !inner.is_empty(),
            Holds::Sorted(inner) => !inner.is_empty(),
        });
        value
    }

    fn change(&mut self, action: &Do) -> Value {
        match action.clone() {
            Do::Push(n, end, elements) => {
                let list = holds!(self, n, List);
                for element in elements {
                    if end == End::Left { list.push_front(element) } else { list.push_back(element) }
                }
                Value::count(list.len())
            }
            Do::Pop(n, end) => {
                let list = holds!(self, n, List);
                Value::of(if end == End::Left { list.pop_front() } else { list.pop_back() })
            }
            Do::Remove(n, element) => {
                let list = holds!(self, n, List);
                let before = list.len();
                list.retain(|present| *present != element);
                Value::count(before - list.len())
            }
            Do::Trim(n, span) => {
                let list = holds!(self, n, List);
                let range = span.of_elements(list.len() as u64).unwrap_or(0..0);
                *list = list.range(range.start as usize..range.end as usize).cloned().collect();
                Value::OKAY
            }
            Do::SetField(n, field, value) => {
                let hash = holds!(self, n, Hash);
                let place = hash.iter().position(|(known, _)| *known == field);
                match place {
                    Some(place) => hash[place].1 = value,
                    None => hash.push((field, value)),
                }
                Value::flag(place.is_none())
            }
            Do::DeleteField(n, field) => {
                Value::count(holds!(self, n, Hash).extract_if(.., |(known, _)| *known == field).count())
            }
            Do::AddMember(n, member) => Value::flag(holds!(self, n, Set).insert(member)),
            Do::RemoveMember(n, member) => Value::flag(holds!(self, n, Set).remove(&member)),
            Do::Score(n, score, member) => {
                Value::flag(holds!(self, n, Sorted).insert(member, score).is_none())
            }
            Do::PopLowest(n) => {
                let sorted = holds!(self, n, Sorted);
                let lowest = sorted.iter().map(|(member, score)| (*score, member.clone())).min();
                let Some((score, member)) = lowest else { return Value::Array(vec![]) };
                sorted.remove(&member);
                Value::Pairs(vec![Value::Text(member), Value::Double(Score(score as f64))])
            }
            Do::Rename(n, to) => {
                let Some(holds) = self.0.remove(&n) else { return Value::Fault(Fault::NoSuchKey) };
                self.0.insert(to, holds);
                Value::OKAY
            }
            Do::Copy(n, to) => {
                let Some(holds) = self.0.get(&n).cloned() else { return Value::Integer(0) };
                self.0.insert(to, holds);
                Value::Integer(1)
            }
            Do::Delete(n) => Value::flag(self.0.remove(&n).is_some()),
            Do::Store(n, value) => {
                self.0.insert(n, Holds::Text(value));
                Value::OKAY
            }
            Do::Expire(n) => Value::flag(self.0.remove(&n).is_some()),
            Do::Flush => {
                self.0.clear();
                Value::OKAY
            }
        }
    }

    /// Asserts that reading a whole key gives the model's content.
    fn check(&self, n: u8, replica: &Replica) {
        let all = Span { start: 0, end: -1 };
        let texts = |texts: Vec<Bytes>| Value::texts(texts);
        let (act, want) = match self.0.get(&n) {
            None => (Act::Key(KeyAct::Exists { others: vec![] }), Value::Integer(0)),
            Some(Holds::Text(text)) => {
                (Act::String(dkc_kv::operation::StringAct::Get), Value::Text(text.clone()))
            }
            Some(Holds::List(list)) => {
                (Act::List(ListAct::Range { span: all }), texts(list.iter().cloned().collect()))
            }
            Some(Holds::Hash(hash)) => {
                let pairs = hash.iter().flat_map(|(field, value)| [field.clone(), value.clone()]);
                (Act::Hash(HashAct::All), Value::Map(pairs.map(Value::Text).collect()))
            }
            Some(Holds::Set(set)) => {
                (Act::Set(SetAct::Members), Value::Set(set.iter().cloned().map(Value::Text).collect()))
            }
            Some(Holds::Sorted(sorted)) => {
                let mut members: Vec<(i64, Bytes)> =
                    sorted.iter().map(|(m, score)| (*score, m.clone())).collect();
                members.sort();
                let act = SortedSetAct::Range {
                    which: Box::new(dkc_kv::operation::SortedSetRange::Ranks(all)),
                    is_reverse: false,
                    part: dkc_kv::operation::Part { offset: 0, count: None },
                    with_scores: false,
                };
                (Act::SortedSet(act), texts(members.into_iter().map(|(_, member)| member).collect()))
            }
        };
        let operation = Operation { key: key(n), act };
        let read = Read::Operations(Box::new(Operations::one(Namespace::default(), operation)));
        assert_eq!(replica.tablet.read(&replica.rows, &read, u32::MAX).unwrap().unwrap(), Reply::Value(want));
    }
}

fn any_do() -> impl Strategy<Value = Do> {
    let n = 0..4u8;
    let word =
        || prop::sample::select(vec!["a", "b", "c", "dd", ""]).prop_map(|word| Bytes::from(word.to_owned()));
    let end = || prop_oneof![Just(End::Left), Just(End::Right)];
    prop_oneof![
        4 => (n.clone(), end(), prop::collection::vec(word(), 1..4)).prop_map(|(n, end, all)| Do::Push(n, end, all)),
        2 => (n.clone(), end()).prop_map(|(n, end)| Do::Pop(n, end)),
        1 => (n.clone(), word()).prop_map(|(n, word)| Do::Remove(n, word)),
        1 => (n.clone(), -4..4i64, -4..4i64).prop_map(|(n, start, end)| Do::Trim(n, Span { start, end })),
        3 => (n.clone(), word(), word()).prop_map(|(n, field, value)| Do::SetField(n, field, value)),
        1 => (n.clone(), word()).prop_map(|(n, field)| Do::DeleteField(n, field)),
        3 => (n.clone(), word()).prop_map(|(n, member)| Do::AddMember(n, member)),
        1 => (n.clone(), word()).prop_map(|(n, member)| Do::RemoveMember(n, member)),
        3 => (n.clone(), -3..3i64, word()).prop_map(|(n, score, member)| Do::Score(n, score, member)),
        1 => n.clone().prop_map(Do::PopLowest),
        2 => (n.clone(), n.clone()).prop_map(|(n, to)| Do::Rename(n, to)),
        1 => (n.clone(), 4..6u8).prop_map(|(n, to)| Do::Copy(n, to)),
        2 => n.clone().prop_map(Do::Delete),
        1 => (n.clone(), word()).prop_map(|(n, value)| Do::Store(n, value)),
        1 => n.prop_map(Do::Expire),
        1 => Just(Do::Flush),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn collections_do_what_the_model_does_and_replicas_stay_identical(
        batches in prop::collection::vec((prop::collection::vec(any_do(), 0..6), any::<bool>()), 1..24),
        trees_from in 0..24_usize,
    ) {
        let (mut steady, mut reopened, mut model) = (Replica::new(), Replica::new(), Model::default());
        for (at, (all, is_reopened)) in batches.into_iter().enumerate() {
            if at == trees_from.saturating_sub(8) {
                steady.start_trees();
                reopened.start_trees();
            }
            if is_reopened {
                reopened.reopen();
            }
            let writes: Vec<Write> = all.iter().map(Do::write).collect();
            let now_ms = 10 + at as u64;
            let got = steady.apply(now_ms, &writes);
            prop_assert_eq!(&reopened.apply(now_ms, &writes), &got);
            prop_assert_eq!(&steady.rows, &reopened.rows);
            prop_assert_eq!(state_hash(&steady.rows), state_hash(&reopened.rows));
            for (what, outcome) in all.iter().zip(got) {
                let want = model.carry_out(what);
                let got = match outcome {
                    Outcome::Reply(Reply::Value(value)) => value,
                    Outcome::Reply(Reply::Stored { .. } | Reply::Done) => Value::OKAY,
                    other => panic!("{other:?}"),
                };
                prop_assert_eq!(got, want, "{:?}", what);
            }
            for n in 0..6 {
                model.check(n, &steady);
            }
        }
        // Empty batches remove dead records and garbage rows.
        for now_ms in 1000..1100 {
            if steady.tablet.next_expiry_ms().is_none() {
                break;
            }
            steady.apply(now_ms, &[]);
        }
        prop_assert_eq!(steady.tablet.next_expiry_ms(), None);
        prop_assert_eq!(steady.of_kind(KIND_GARBAGE).count(), 0);
        steady.check_rows();
    }
}

impl Replica {
    fn execute(&mut self, now_ms: u64, line: &str) -> Value {
        let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let Ok(Request::Operation(operation)) = request(&args, 0) else { panic!("{line}") };
        let write = Write::Operations(Box::new(Operations::one(Namespace::default(), operation)));
        self.reopen();
        match self.apply(now_ms, &[write]).remove(0) {
            Outcome::Reply(Reply::Value(value)) => value,
            other => panic!("{line}: {other:?}"),
        }
    }
}

#[test]
fn fields_expire_one_by_one_and_the_key_expires_with_the_last() {
    let mut replica = Replica::new();
    for (now_ms, line, want) in [
        (1, "hset h a 1 b 2 c 3 d 4", &[4][..]),
        (1, "hpexpireat h 100 fields 4 a b c none", &[1, 1, 1, -2]),
        (1, "hpexpireat h 200 gt fields 2 b d", &[1, 0]),
        (1, "hincrby h b 1", &[3]),
        (1, "hset h c 5", &[0]),
        (1, "hpexpiretime h fields 3 a b c", &[100, 200, -1]),
        (99, "hlen h", &[4]),
        (100, "hlen h", &[3]),
        (100, "hpexpireat h 50 fields 3 a c d", &[-2, 2, 2]),
        (100, "copy h {h}copy", &[1]),
        (100, "hpexpiretime {h}copy fields 2 a b", &[-2, 200]),
    ] {
        let all = want.iter().copied().map(Value::Integer).collect();
        assert_eq!(
            replica.execute(now_ms, line),
            if let [one] = want { Value::Integer(*one) } else { Value::Array(all) },
            "{line}"
        );
    }
    (200..203).for_each(|now_ms| drop(replica.apply(now_ms, &[])));
    assert_eq!([KIND_DATA, KIND_ELEMENT].map(|kind| replica.of_kind(kind).count()), [0, 0]);
}

#[test]
fn one_batch_removes_the_rows_of_many_small_collections() {
    let mut replica = Replica::new();
    for number in 0..100 {
        replica.execute(1, &format!("sadd s{number} a b"));
        replica.execute(1, &format!("pexpireat s{number} 5"));
    }
    (5..7).for_each(|now_ms| drop(replica.apply(now_ms, &[])));
    assert_eq!(replica.of_kind(KIND_ELEMENT).count(), 0);
}
