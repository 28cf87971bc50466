//! A script that empties a large job queue as BullMQ's `drain()` does, in real Lua on a real tablet.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::channels::Message;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Operation, Operations, Reply, VALUE_MAX_BYTES_DEFAULT, Value, Write};
use dkc_resp::{Request, request};
use dkc_script::Interpreter;
use dkc_tablet::evaluation::{Evaluation, Host, Leader, ScriptAbort};
use dkc_tablet::rows::write_changes;
use dkc_tablet::{Batch, Item, Outcome, Tablet};

const JOBS: usize = 50_000;
const PREFIX: &str = "bull:outgoing-mail:";
/// For each job it reads two fields, and deletes the job together with five keys that few jobs have.
const DRAIN: &str = "
    local ids = redis.call('LRANGE', KEYS[1], 0, -1)
    for _, id in ipairs(ids) do
      local job = ARGV[1] .. id
      if redis.call('HMGET', job, 'parent', 'unique')[1] then return redis.error_reply('a parent') end
      redis.call('DEL', job, job .. ':logs', job .. ':children', job .. ':done', job .. ':failed', job .. ':lost')
    end
    redis.call('LTRIM', KEYS[1], #ids, -1)
    return #ids";

struct Lua;

impl Leader for Lua {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        Interpreter::new()?.run(script, Duration::from_secs(600), host)
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

fn command(args: Vec<String>) -> Operation {
    let args: Vec<Bytes> = args.into_iter().map(Bytes::from).collect();
    let Ok(Request::Operation(operation)) = request(&args, 0) else { panic!("{args:?}") };
    operation
}

fn batch(operations: impl IntoIterator<Item = Operation>) -> Batch {
    let namespace: Namespace = "{app}".parse().unwrap();
    let item = |operation| {
        let write = Write::Operations(Box::new(Operations::one(namespace.clone(), operation)));
        Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }
    };
    Batch { now_ms: 1000, epoch: 1, items: operations.into_iter().map(item).collect() }
}

fn apply(tablet: &mut Tablet, rows: &mut BTreeMap<Vec<u8>, Bytes>, batch: &Batch) -> Vec<Outcome> {
    let (outcomes, changes) = tablet.apply(rows, batch).unwrap();
    write_changes(rows, changes);
    outcomes
}

#[test]
fn one_script_drains_a_queue_of_50_000_jobs() {
    let mut rows = BTreeMap::new();
    let mut tablet = Tablet::open(&rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
    let queue = format!("{PREFIX}wait");
    let ids: Vec<String> = (0..JOBS).map(|id| format!("{id:036}")).collect();
    for ids in ids.chunks(1000) {
        let job = |id| command(vec!["HSET".into(), format!("{PREFIX}{id}"), "data".into(), "{}".into()]);
        let push = command([&["RPUSH".into(), queue.clone()], ids].concat());
        apply(&mut tablet, &mut rows, &batch(ids.iter().map(job).chain([push])));
    }
    assert_eq!(tablet.counted().0, JOBS as u64 + 1);

    let key = Bytes::from(queue);
    let (keys, arguments) = (vec![key.clone()], vec![PREFIX.into()]);
    let script = Script { source: DRAIN.into(), keys, arguments, ..Script::default() };
    let drain = batch([Operation { key, act: Act::Script(Box::new(script)) }]);
    let entry = Evaluation::new(&tablet, &drain, 1).run(&rows, &drain, &Lua).unwrap().batch.encode();
    let outcomes = apply(&mut tablet, &mut rows, &Batch::decode(&entry).unwrap());

    // The script does not declare the keys of the jobs.
    let mut drained = Script::answer(Value::Integer(JOBS as i64), Vec::new());
    Script::mark_needs_one_slot(&mut drained);
    assert_eq!(outcomes, [Outcome::Reply(Reply::Value(drained))]);
    assert_eq!(tablet.counted().0, 0);
    // The entry names each job once. The six keys of a job have about 370 bytes.
    assert!(entry.len() < JOBS * 60, "the entry has {} bytes", entry.len());
}
