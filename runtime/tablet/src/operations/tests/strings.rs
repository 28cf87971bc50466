//! Compares paged strings with a plain `Vec<u8>` and with a tablet that keeps every string in one row.

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::codec::BadBytes;
use dkc_kv::{Adjustment, Capability, Delta, logged_read};

use super::*;
use crate::evaluation::Evaluation;
use crate::paged_string::{PAGE_BYTES, ROW_MAX_BYTES};
use crate::tests::budget::NoScripts;
use crate::{Rows, Split};

/// Enough pages that reading all of them needs a scan.
const LENGTH_MAX: usize = 20 * PAGE_BYTES;
const KEYS: [&str; 3] = ["{s}a", "{s}b", "{s}c"];

fn key(name: &str) -> Key {
    Key { namespace: Namespace::default(), bytes: name.to_owned().into() }
}

/// A Redis command. `value` is its last argument.
fn command(line: &str, value: Option<&[u8]>) -> Write {
    let args = line.split(' ').map(str::as_bytes).chain(value).map(Bytes::copy_from_slice);
    let Ok(Request::Operation(operation)) = request(&Vec::from_iter(args), 0) else { panic!("{line}") };
    Write::Operations(Box::new(Operations::one(Namespace::default(), operation)))
}

impl Replica {
    fn apply_starting(
        &mut self,
        starts: Option<StorageLevel>,
        now_ms: u64,
        writes: &[Write],
    ) -> Vec<Outcome> {
        self.tablet.set_terms(EntryTerms { value_max_bytes: LENGTH_MAX, has_budget: true, starts });
        self.apply(now_ms, writes)
    }

    fn with_pages(lines: &[&str]) -> Replica {
        let mut replica = Replica::new();
        let writes = Vec::from_iter(lines.iter().map(|line| command(line, None)));
        replica.apply_starting(Some(StorageLevel::PagedStrings), 1, &writes);
        replica
    }

    fn get(&self, name: &str) -> Reply {
        self.tablet.read(&self.rows, &Read::Get { key: key(name) }, 1).unwrap().unwrap()
    }

    /// Returns the number of paged strings. Every page belongs to a head or is garbage.
    fn check_pages(&self) -> usize {
        let heads = BTreeMap::from_iter(self.of_kind(KIND_DATA).filter_map(|(row, value)| {
            let head = Head::of_row(value).unwrap().filter(Head::is_string)?;
            Some(([&row[1..3], &head.id.to_be_bytes()].concat(), head.bytes as usize))
        }));
        for (row, page) in self.of_kind(KIND_ELEMENT) {
            let is_garbage = self.rows.contains_key(&[&[KIND_GARBAGE], &row[1..11]].concat());
            assert_ne!(heads.contains_key(&row[1..11]), is_garbage);
            let end = u64::from_be_bytes(*row.last_chunk().unwrap()) as usize * PAGE_BYTES + page.len();
            assert!(heads.get(&row[1..11]).is_none_or(|length| end <= *length));
            assert!(page.len() <= PAGE_BYTES && page.last().is_some_and(|byte| *byte != 0));
        }
        heads.len()
    }
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_be_bytes()) as usize % bound
    }

    /// An offset, usually near a page boundary, the threshold, the limit or the end of the string.
    fn offset(&mut self, length: usize) -> usize {
        let (page, any) = (self.below(LENGTH_MAX / PAGE_BYTES) * PAGE_BYTES, self.below(length + 1));
        let near = [page, page, any, any, any, length, length, ROW_MAX_BYTES, LENGTH_MAX][self.below(9)];
        (near + self.below(9)).saturating_sub(6)
    }

    /// Zeros, ones or mixed bytes.
    fn bytes(&mut self) -> Vec<u8> {
        let length = [0, 1, 3, 9, 200, PAGE_BYTES, 2 * PAGE_BYTES + 5][self.below(7)];
        match self.below(4) {
            0 => vec![0; length],
            1 => vec![0xff; length],
            _ => Vec::from_iter((self.below(251)..).take(length).map(|at| (at % 251) as u8)),
        }
    }

    /// The arguments for a range of a string with this many units, and the units that they select.
    fn range(&mut self, length: usize, unit: usize) -> (String, std::ops::Range<usize>) {
        let units = length * 8 / unit;
        let [one, other] = [(); 2].map(|()| self.offset(length) * 8 / unit + self.below(8 / unit));
        let (start, end) = (one.min(other), one.max(other));
        let mut spell =
            |at: usize| if at < units && self.below(2) == 0 { at as i64 - units as i64 } else { at as i64 };
        (format!("{} {}", spell(start), spell(end)), start.min(units)..(end + 1).min(units))
    }
}

fn bit(model: &[u8], at: usize) -> bool {
    model.get(at / 8).is_some_and(|byte| byte << (at % 8) >= 0x80)
}

fn field(model: &[u8], at: usize, bits: usize) -> i64 {
    (at..at + bits).fold(0, |number, at| number * 2 + i64::from(bit(model, at)))
}

fn set_field(model: &mut Vec<u8>, at: usize, bits: usize, number: i64) {
    model.resize(model.len().max((at + bits).div_ceil(8)), 0);
    for (shift, at) in (at..at + bits).rev().enumerate() {
        if bit(model, at) != (number >> shift & 1 == 1) {
            model[at / 8] ^= 0x80 >> (at % 8);
        }
    }
}

/// A command on a part of a string, and its answer. It is applied to the model, without a limit.
fn command_on_part(dice: &mut Dice, name: &str, model: &mut Vec<u8>) -> (Write, Value) {
    let (length, value) = (model.len(), dice.bytes());
    let (offset, wanted, bits) = (dice.offset(length), dice.below(2), 1 + dice.below(62));
    let at = offset * 8 + dice.below(8);
    let (unit, unit_word) = [(8, "byte"), (1, "bit")][dice.below(2)];
    let (line, answer) = match dice.below(13) {
        0 | 1 => {
            model.extend(&value);
            return (command(&format!("append {name}"), Some(&value)), Value::count(model.len()));
        }
        2 | 3 => {
            if !value.is_empty() {
                model.resize(length.max(offset + value.len()), 0);
                model[offset..offset + value.len()].copy_from_slice(&value);
            }
            return (command(&format!("setrange {name} {offset}"), Some(&value)), Value::count(model.len()));
        }
        4 => {
            let before = bit(model, at);
            set_field(model, at, 1, wanted as i64);
            (format!("setbit {name} {at} {wanted}"), Value::flag(before))
        }
        5 => {
            let (old, new, next) = (field(model, at, bits), dice.below(1 << bits) as i64, at + bits / 2);
            set_field(model, at, bits, new);
            let sum = (field(model, next, 13) + 5000) % (1 << 13);
            set_field(model, next, 13, sum);
            let steps = format!("set u{bits} {at} {new} incrby u13 {next} 5000 get u63 {next}");
            let answers = [old, sum, field(model, next, 63)].map(Value::Integer);
            (format!("bitfield {name} {steps}"), Value::Array(answers.into()))
        }
        6 => {
            let answer = Value::Integer(field(model, at, bits));
            (format!("bitfield_ro {name} get u{bits} {at}"), Value::Array(vec![answer]))
        }
        7 => (format!("getbit {name} {at}"), Value::flag(bit(model, at))),
        8 => {
            let (args, range) = dice.range(length, 8);
            (format!("getrange {name} {args}"), Value::Text(model[range].to_vec().into()))
        }
        9 => {
            let (args, range) = dice.range(length, unit);
            let ones = (range.start * unit..range.end * unit).filter(|at| bit(model, *at)).count();
            (format!("bitcount {name} {args} {unit_word}"), Value::count(ones))
        }
        10 | 11 if length > 0 => {
            let (args, range) = dice.range(length, unit);
            let found = (range.start * unit..range.end * unit).find(|at| bit(model, *at) == (wanted == 1));
            let answer = found.map_or(Value::Integer(-1), Value::count);
            (format!("bitpos {name} {wanted} {args} {unit_word}"), answer)
        }
        _ => (format!("strlen {name}"), Value::count(length)),
    };
    (command(&line, None), answer)
}

/// `@` and `%` stand for two different keys.
const OTHER_COMMANDS: &str = "get @,mget @ %,getex @ px 90,getdel @,getset @ 12,set @ 7 get keepttl,del @,\
    incr @,incrbyfloat @ 1,dump @,type @,object encoding @,memory usage @,rename @ %,renamenx @ %,copy @ %,\
    copy @ % replace,pexpire @ 40,pexpire @ 0,persist @,pttl @,bitop xor @ @ %,bitop not % @,bitcount @,\
    bitpos @ 0,bitpos @ 1 9,lcs @ {s}short len,pfadd @ x,pfcount @,llen @,sadd @ x,zadd @ xx 1 x,\
    sunionstore @ {s}none,sort {s}names by nosort get {s}*,sort {s}names by {s}* alpha,sort @,append @ x";

/// Any other Redis or memcached command.
fn other_command(dice: &mut Dice, name: &str, version: u64) -> Write {
    let (key, expiry) = (key(name), [Expiry::Never, Expiry::After(70), Expiry::At(1)][dice.below(5) / 2]);
    let store =
        |mode, value: Vec<u8>| Write::Store { key: key.clone(), mode, flags: 9, expiry, value: value.into() };
    match dice.below(40) {
        0 | 1 => store(StoreMode::Append, dice.bytes()),
        2 => store(StoreMode::AppendIf(version - dice.below(2) as u64), dice.bytes()),
        3 => store(StoreMode::Prepend, dice.bytes()),
        4 => store(StoreMode::PrependIf(version), dice.bytes()),
        5 => store(StoreMode::Cas(version), vec![0xff; dice.offset(0)]),
        // memcached takes this for a number.
        6 => store(StoreMode::Set, [&b"41 "[..], &vec![b'x'; dice.offset(0)]].concat()),
        7 => Write::Increment { key, by: 1, is_decrement: false },
        8 => {
            let delta = Delta::Unsigned { by: 1, is_decrement: true };
            Write::Adjust {
                key,
                adjustment: Box::new(Adjustment { delta, version: None, expiry: None, initial: None }),
            }
        }
        9 => Write::Touch { key, expiry },
        10 => Write::GetAndTouch { key, expiry },
        11 => Write::Invalidate { key, version: None, expiry: None },
        12 => Write::Win { key, version },
        13 if dice.below(3) == 0 => Write::Flush { namespace: key.namespace, after_ms: 0 },
        14 => command("sadd {s}names a b c", None),
        _ => {
            let lines = Vec::from_iter(OTHER_COMMANDS.split(','));
            let other = Vec::from_iter(KEYS.into_iter().filter(|other| *other != name))[dice.below(2)];
            command(&lines[dice.below(lines.len())].replace('@', name).replace('%', other), None)
        }
    }
}

fn value_of(reply: &Reply) -> Vec<u8> {
    if let Reply::Record(record) = reply { record.value.to_vec() } else { Vec::new() }
}

/// Returns the number of steps after which a string was paged.
fn compare_with_models(seed: u64, steps: u64) -> usize {
    let (mut dice, mut paged_steps) = (Dice(seed << 32), 0);
    let [mut whole, mut paged, mut reopened] = [(); 3].map(|()| Replica::with_trees());
    for now_ms in 1..steps {
        let (name, step) = (KEYS[dice.below(KEYS.len())], format!("seed {seed}, step {now_ms}"));
        let before = whole.get(name);
        let (mut model, mut expected) = (value_of(&before), None);
        let writes = match dice.below(20) {
            0 => Vec::new(),
            1..12 if before != Reply::WrongType => {
                let (write, mut answer) = command_on_part(&mut dice, name, &mut model);
                if model.len() > LENGTH_MAX {
                    (model, answer) = (value_of(&before), Value::Fault(Fault::TooLarge));
                }
                expected = Some(Outcome::Reply(Reply::Value(answer)));
                vec![write]
            }
            // Later commands of a batch read pages that are not stored yet.
            _ => {
                let version = if let Reply::Record(record) = &before { record.version } else { 1 };
                let edit = (dice.below(2) == 0).then(|| command_on_part(&mut dice, name, &mut model).0);
                Vec::from_iter(edit.into_iter().chain([other_command(&mut dice, name, version)]))
            }
        };
        let starts = (now_ms > 30).then_some(StorageLevel::PagedStrings);
        reopened.reopen();
        let outcomes = paged.apply_starting(starts, now_ms, &writes);
        assert!(
            outcomes == whole.apply_starting(None, now_ms, &writes),
            "{step}: {:.300}",
            format!("{writes:?}")
        );
        assert!(outcomes == reopened.apply_starting(starts, now_ms, &writes), "{step}");
        let has_expired = matches!(&before, Reply::Record(old) if old.expires_at_ms == Some(now_ms));
        if let Some(expected) = expected.filter(|_| !has_expired) {
            assert!(outcomes == [expected], "{step}: {:.300}", format!("{writes:?}"));
            assert!(value_of(&paged.get(name)) == model, "{step}");
        }
        assert!(KEYS.iter().all(|name| paged.get(name) == whole.get(name)), "{step}");
        assert_eq!(paged.tablet.counted(), whole.tablet.counted(), "{step}");
        assert!(paged.rows == reopened.rows, "R1: {step}");
        paged_steps += usize::from(paged.check_pages() > 0);
    }
    assert_eq!(whole.check_pages(), 0);
    paged.apply(steps, &[Write::Flush { namespace: Namespace::default(), after_ms: 0 }]);
    (0..3).for_each(|_| drop(paged.apply(steps, &[])));
    assert!(paged.rows.keys().all(|row| row[0] < KIND_DATA), "seed {seed}: rows are left");
    paged_steps
}

#[test]
fn paged_strings_behave_like_a_byte_vector_and_like_unpaged_strings() {
    for seed in 0..3 {
        assert!(compare_with_models(seed, 1500) > 750, "seed {seed} has too few paged strings");
    }
}

#[test]
fn only_a_log_entry_enables_the_paging_of_edited_strings() {
    let mut replica = Replica::new();
    let mut check = |starts, write: Write, want: (usize, Capability)| {
        let bytes =
            Batch::default().encode_with_terms(EntryTerms { value_max_bytes: 1, has_budget: true, starts });
        assert_eq!(Batch::decode(&bytes), Ok(Batch::default()));
        replica.apply_starting(Batch::starts(&bytes), 1, &[write]);
        replica.reopen();
        assert_eq!((replica.check_pages(), replica.tablet.capability()), want);
    };
    let (large, append) = (vec![1; 2 * ROW_MAX_BYTES], || command("append edited x", None));
    check(None, command("set whole", Some(&large)), (0, Capability::Basic));
    check(None, command("append edited", Some(&large[..ROW_MAX_BYTES])), (0, Capability::Basic));
    check(None, append(), (0, Capability::Basic));
    check(Some(StorageLevel::Trees), append(), (0, Capability::Trees));
    check(Some(StorageLevel::PagedStrings), append(), (1, Capability::PagedStrings));
    check(Some(StorageLevel::Trees), command("set other", Some(&large)), (1, Capability::PagedStrings));
    check(None, command("set edited", Some(&large)), (0, Capability::PagedStrings));
}

#[test]
fn the_pages_of_a_flushed_string_are_removed_when_its_key_is_reused() {
    for line in ["zadd k xx 1 x", "sadd k x", "append k x", "setbit k 400001 1", "del k"] {
        let mut replica = Replica::with_pages(&["setrange k 40000 old"]);
        replica
            .apply(1, &[Write::Flush { namespace: Namespace::default(), after_ms: 0 }, command(line, None)]);
        (0..2).for_each(|_| drop(replica.apply(1, &[])));
        let left = usize::from(line.starts_with("setbit"));
        assert_eq!((replica.check_pages(), replica.of_kind(KIND_ELEMENT).count()), (left, left), "{line}");
        assert!(!value_of(&replica.get("k")).contains(&b'o'), "{line}");
    }
}

#[test]
fn both_halves_of_a_split_keep_and_count_their_paged_strings() {
    let mut names = ["a", "b"];
    let slot = |name: &str| slot_of(&Namespace::default(), name.as_bytes());
    names.sort_by_key(|name| slot(name));
    let mut parent = Replica::with_pages(&["setrange a 40000 x", "setrange b 40000 x"]);
    let split = Split { child: TabletId(2), first_slot: slot(names[1]), epoch: 0, voters: vec![NodeId(1)] };
    let (changes, child_state) = parent.tablet.split(&split).unwrap();
    let mut child = Replica::new();
    child.rows.extend(parent.rows.clone().split_off(&vec![KIND_DATA]));
    write_changes(&mut parent.rows, changes);
    write_changes(&mut child.rows, child_state.rows);
    child.reopen();
    assert!(*child.tablet.slots().start() > SlotId(0));
    for (mut replica, name) in [parent, child].into_iter().zip(names) {
        replica.apply_starting(None, 2, &[command(&format!("append {name} y"), None)]);
        replica.apply(2, &[]);
        assert!(value_of(&replica.get(name)) == [&[0; 40000][..], b"xy"].concat());
        assert_eq!(
            (replica.tablet.counted(), replica.tablet.capability()),
            ((1, 40003), Capability::PagedStrings)
        );
    }
}

/// A store that fails every scan, as the daemon's does when a read has to move to another thread.
struct FailingScans<'r>(&'r Replica);

impl Rows for FailingScans<'_> {
    type Error = BadBytes;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, BadBytes> {
        Ok(self.0.rows.get(row).cloned())
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), BadBytes> {
        Err(BadBytes { what: "scan", at: 0, rule: "none" })
    }
}

#[test]
fn an_error_of_the_store_does_not_become_an_answer() {
    let replica = Replica::with_pages(&["setrange {s}a 80000 x", "set {s}b x"]);
    for line in ["lcs {s}a {s}b len", "lcs {s}b {s}a idx", "mget {s}b {s}a", "bitcount {s}a", "dump {s}a"] {
        let Write::Operations(operations) = command(line, None) else { unreachable!() };
        let read = replica.tablet.read(&FailingScans(&replica), &Read::Operations(operations), 0);
        assert_eq!(read.map_err(|error| error.what), Err("scan"), "{line}");
    }
}

#[test]
fn a_read_between_the_writes_of_a_pipeline_gets_the_whole_string() {
    let replica = Replica::with_pages(&["setrange k 40000 x"]);
    let write = Write::Operations(Box::new(Operations { key: key("k"), watched: None, all: Vec::new() }));
    let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
    let batch = Batch { now_ms: 1, epoch: 1, items: vec![item] };
    let evaluated = Evaluation::new(&replica.tablet, &batch, 1).run(&replica.rows, &batch, &NoScripts);
    assert!(evaluated.unwrap().large_answers == [Some(logged_read::pack(replica.get("k")))]);
}

/// Counts the bytes that are read.
struct Counting<'r>(&'r Map, std::cell::Cell<usize>);

impl crate::Rows for Counting<'_> {
    type Error = dkc_kv::codec::BadBytes;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, Self::Error> {
        Ok(self.0.get(row).cloned().inspect(|value| self.1.update(|bytes| bytes + value.len())))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Self::Error> {
        self.0.scan(from, &mut |row, value| {
            self.1.update(|bytes| bytes + value.len());
            visit(row, value)
        })
    }
}

#[test]
fn commands_of_both_protocols_read_and_write_at_most_two_pages() {
    for length in [12 * PAGE_BYTES, 1200 * PAGE_BYTES] {
        let mut replica = Replica::with_pages(&[]);
        replica.tablet.set_value_max_bytes(2 * length);
        replica.apply(1, &[command("append k", Some(&vec![b'x'; length]))]);
        let lines = "append k x,setbit k 32767 1,setrange k 4094 abcd,bitfield k incrby u16 32760 1,getbit k 9,\
            getrange k 4000 4200,strlen k,bitcount k 4000 4200,bitpos k 1,bitpos k 0 -9";
        let (expiry, value) = (Expiry::After(9), Bytes::from("more"));
        let memcached = [
            Write::Store { key: key("k"), mode: StoreMode::Append, flags: 0, expiry, value },
            Write::Touch { key: key("k"), expiry },
        ];
        for write in lines.split(',').map(|line| command(line, None)).chain(memcached) {
            let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
            let (batch, rows) =
                (Batch { now_ms: 1, epoch: 1, items: vec![item] }, Counting(&replica.rows, 0.into()));
            let (_, changes) = replica.tablet.apply(&rows, &batch).unwrap();
            let (read, written) = (rows.1.get(), changes.values().flatten().map(Bytes::len).sum::<usize>());
            // `BITFIELD` reads its pages again when it writes them.
            assert!(
                (1..5 * PAGE_BYTES).contains(&read) && written < 3 * PAGE_BYTES,
                "{read}, {written}: {batch:?}"
            );
            write_changes(&mut replica.rows, changes);
        }
    }
}
