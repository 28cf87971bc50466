//! Derives test cases from the examples of the command table. A command needs a case of its own only if its
//! examples do not succeed on a test's data.

use dkc_cluster::config::Emulation;
use dkc_resp::testing::{EXAMPLES, words_of};

use super::redis::{Answers, RespReply};
use super::*;

/// Returns the examples of a command or subcommand, such as `hget` or `xinfo|groups`. Their first key is
/// `h`, `l`, `s`, `z` or `x` for the commands of that data type, and `string_key` for all other commands.
pub(super) fn examples_with_keys(name: &str, string_key: &str) -> Vec<String> {
    let key = match dkc_resp::find(name.split('|').next().unwrap()).unwrap().group {
        "hash" => "h",
        "list" => "l",
        "set" => "s",
        "sorted-set" => "z",
        "stream" => "x",
        _ => string_key,
    };
    let start = format!("{} ", name.replace('|', " "));
    let own = EXAMPLES.iter().filter(|example| format!("{example} ").starts_with(&start));
    own.map(|example| example.replace("key1", key)).collect()
}

#[test]
fn an_example_gets_the_key_of_its_data_type() {
    assert_eq!(examples_with_keys("hget", "k"), ["hget h f"]);
    assert_eq!(examples_with_keys("get", "k"), ["get k"]);
    assert_eq!(examples_with_keys("xinfo|groups", "k"), ["xinfo groups x"]);
}

/// A parser can build such a request without `slave_row`, which the compiler does not notice.
#[tokio::test]
async fn the_slave_implements_every_command_that_the_table_leaves_to_it() {
    let for_slave = |words: &Vec<bytes::Bytes>| {
        matches!(dkc_resp::request(words, 0), Ok(dkc_resp::Request::Connection(_)))
    };
    let calls = Vec::from_iter(EXAMPLES.iter().copied().map(words_of).filter(for_slave));
    assert!(calls.len() > 60, "only {} commands", calls.len());
    // The examples of `SENTINEL` ask for the master `m`.
    for emulation in [Emulation::Cluster, Emulation::Sentinel("m".into())] {
        let store = Store::default();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        let change = |pairs: &mut Vec<Pair>| pairs[2].emulate = Some(emulation);
        let slave =
            TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), change).await;
        for words in &calls {
            let mut client = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
            let answer = client.ask(&Vec::from_iter(words.iter().map(|word| &word[..]))).await;
            let has_no_arm = matches!(&answer, RespReply::Line(line) if line.contains("is not implemented"));
            assert!(!has_no_arm, "{answer:?}");
        }
    }
}
