//! Compares queues that have carried many jobs with new ones. The rows of finished jobs are deleted, and
//! their tombstones must not slow the commands that follow.
//!
//! `DKC_COST_JOBS=1000000` runs it with more jobs.

use super::*;

const JOBS: usize = 20_000;
const GROWTH_MAX: u64 = 2;

/// These are left out when the queues keep an element, because they would take it.
const POPS: &[&str] = &["lpop list", "zpopmin delayed", "spop active"];

/// Polls of the idle queues, then the life of one job in each queue, then reads of unrelated keys.
const COMMANDS: &[&str] = &[
    "lrange list 0 9",
    "zrangebyscore delayed -inf +inf limit 0 1",
    "xreadgroup group workers worker count 1 streams stream >",
    "xreadgroup group workers worker streams stream 0",
    "xautoclaim stream workers worker 0 0",
    "xpending stream workers",
    "xpending stream workers - + 10",
    "xrange stream - + count 1",
    "xrevrange stream + - count 1",
    "xinfo stream stream",
    "xinfo groups stream",
    "hgetall job:0",
    "hset job:new data payload attempts 0",
    "rpush list new",
    "zadd delayed 1e9 new",
    "sadd active new",
    "xadd stream 9999999999-1 job new",
    "lindex list 0",
    "lpos list new",
    "lmove list list left right",
    "lrem list 1 new",
    "zrangebyscore delayed -inf +inf limit 0 1",
    "zrank delayed new",
    "zcount delayed -inf +inf",
    "zpopmin delayed",
    "smembers active",
    "srandmember active",
    "srem active new",
    "xreadgroup group workers worker count 1 streams stream >",
    "xautoclaim stream workers worker 0 0",
    "xpending stream workers",
    "xack stream workers 9999999999-1",
    "xtrim stream maxlen 0",
    "hgetall job:new",
    "del job:new",
    "smembers earlier",
    "smembers later",
    "hgetall settings",
    "dbsize",
];

/// Passes jobs through a list, a sorted set, a set and a stream. Each job also has a hash. The workers stay
/// one step behind the producers, so the queues are not deleted and created again along the way.
///
/// With `keeps_one`, the list and the sets keep one element for ever, and so are never deleted at all.
async fn database_after(jobs: usize, keeps_one: bool) -> Database {
    let mut database = Database::start().await;
    database.run("sadd earlier member").await;
    database.run("xgroup create stream workers 0 mkstream").await;
    database.run("xgroup createconsumer stream workers worker").await;
    for first in (0..jobs + LOAD_STEP).step_by(LOAD_STEP) {
        if first < jobs {
            add_jobs(&mut database, first).await;
        }
        if first == jobs && keeps_one {
            let commands = ["rpush list kept", "zadd delayed 2e9 kept", "sadd active kept"];
            database.run_together(commands.map(String::from)).await;
        }
        if first > 0 {
            finish_jobs(&mut database, first - LOAD_STEP).await;
        }
    }
    database.run("sadd later member").await;
    database.run("hset settings name value").await;
    database
}

fn each(first: usize, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter((first..first + LOAD_STEP).map(word)).join(" ")
}

async fn add_jobs(database: &mut Database, first: usize) {
    let ids = each(first, |job| job.to_string());
    let scored = each(first, |job| format!("{job} {job}"));
    let queues =
        [format!("rpush list {ids}"), format!("sadd active {ids}"), format!("zadd delayed {scored}")];
    let own =
        |job| [format!("hset job:{job} data payload attempts 0"), format!("xadd stream {job}-1 job {job}")];
    database.run_together((first..first + LOAD_STEP).flat_map(own).chain(queues)).await;
    database.run(&format!("xreadgroup group workers worker count {LOAD_STEP} streams stream >")).await;
}

async fn finish_jobs(database: &mut Database, first: usize) {
    let commands = [
        format!("lpop list {LOAD_STEP}"),
        format!("zpopmin delayed {LOAD_STEP}"),
        format!("srem active {}", each(first, |job| job.to_string())),
        format!("xack stream workers {}", each(first, |job| format!("{job}-1"))),
        format!("xdel stream {}", each(first, |job| format!("{job}-1"))),
        format!("del {}", each(first, |job| format!("job:{job}"))),
    ];
    database.run_together(commands).await;
    database.store.remove_garbage();
}

async fn compare(keeps_one: bool) {
    let jobs = size_from("DKC_COST_JOBS", JOBS);
    let (mut new, mut used) = (database_after(0, keeps_one).await, database_after(jobs, keeps_one).await);
    let mut failures = Vec::new();
    for (round, place) in ["in memory", "on disk"].into_iter().enumerate() {
        for command in POPS.iter().filter(|_| !keeps_one).chain(COMMANDS) {
            let command = command.replace("9999999999-1", &format!("9999999999-{}", round + 1));
            let ((expected, base), (answer, cost)) =
                (new.measure(&command).await, used.measure(&command).await);
            assert!(!is_error(&expected) && !is_error(&answer), "{command}: {expected:?}, {answer:?}");
            println!("{command}, {place}: {base} -> {cost}");
            failures
                .extend(excess(base, cost, GROWTH_MAX).map(|reason| format!("{command}, {place}: {reason}")));
        }
        new.store.ingest().await;
        used.store.ingest().await;
    }
    assert!(failures.is_empty(), "{} commands failed:\n{}", failures.len(), failures.join("\n"));
}

#[tokio::test]
async fn an_empty_queue_costs_as_much_after_many_jobs_as_a_new_one() {
    compare(false).await;
}

#[tokio::test]
async fn a_queue_that_was_never_empty_costs_as_much_after_many_jobs_as_a_new_one() {
    compare(true).await;
}
