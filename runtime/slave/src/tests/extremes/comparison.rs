//! Compares the reply to every valid call of a data command with the real redis-server. A new command is
//! therefore compared even if no generator of random commands knows it.

use dkc_resp::Access;

use super::super::redis::{Answers, Redis, RespReply, is_same};
use super::redis::{examples, fixture, needs_own_connection};
use super::*;

/// The beginnings of calls whose replies are random, depend on the time, or differ deliberately.
const INCOMPARABLE: [&str; 13] = [
    "dump",
    "geopos",
    "georadiusbymember_ro",
    "hrandfield",
    "move",
    "randomkey",
    "scan",
    "spop",
    "srandmember",
    "xadd a minid ~ 1 limit 10 *",
    "xinfo",
    "xpending x grp idle",
    "zrandmember",
];

/// Returns our reply and Redis's reply. If Redis refuses the call, which is then newer than Redis 7.0, the
/// slave does not get it.
async fn replies(
    ours: &mut Answers,
    theirs: &mut Answers,
    words: &[String],
) -> Option<(RespReply, RespReply)> {
    let words = Vec::from_iter(words.iter().map(String::as_bytes));
    match theirs.ask(&words).await {
        RespReply::Line(line) if line.starts_with("-ERR") => None,
        want => Some((ours.ask(&words).await, want)),
    }
}

fn is_comparable(words: &[String]) -> bool {
    let name = dkc_resp::whole_name(&Vec::from_iter(words.iter().cloned().map(bytes::Bytes::from)));
    dkc_resp::find_whole(name).unwrap().access != Access::NoData
        && !needs_own_connection(words)
        && !INCOMPARABLE.iter().any(|start| words.join(" ").starts_with(start))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn valid_calls_of_all_data_commands_are_answered_as_by_redis() {
    let (slave, _store) = slave_on(Store::at_time_of_day(), VALUE_MAX_BYTES_DEFAULT).await;
    let redis = Redis::start();
    let mut ours = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    let mut theirs = Answers::new(redis.connect().await);
    let reset = [vec![vec!["flushdb".to_owned()]], fixture()].concat();
    let (mut compared, mut differences) = (0, Vec::new());
    for call in examples().into_iter().filter(|words| is_comparable(words)) {
        for words in &reset {
            replies(&mut ours, &mut theirs, words).await;
        }
        let Some((got, want)) = replies(&mut ours, &mut theirs, &call).await else { continue };
        compared += 1;
        if !is_same(&call, &got, &want) {
            differences.push(format!("{}\nours  {got:?}\nredis {want:?}", shown(&call)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert!(compared > 150, "only {compared} calls were compared");
}
