//! Tests the retry of a write that has itself used up a quota.

use dkc_base::ids::Namespace;
use dkc_kv::{Operations, Reply, Value};

use crate::lab::Lab;
use crate::large_elements::write_in_session;
use crate::redis_client::Client;

#[test]
fn the_retry_of_an_applied_write_gets_its_reply_although_the_quota_is_used() {
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.quotas = "default:1MB:refuse".into());
    lab.wait_for_leaders();
    let words = ["rpush".into(), "queue".into(), vec![b'j'; 600_000].into()];
    let push = dkc_resp::request(&words, 0).unwrap().operation().unwrap().clone();
    let push = Operations::one(Namespace::default(), push).into_command();
    let length = |sequence, is_retry| write_in_session(&lab, push.clone(), sequence, is_retry).1;
    let [one, two] = [1, 2].map(|length| Reply::Value(Value::Integer(length)));
    assert_eq!([length(1, false), length(2, false)], [one, two.clone()]);

    let other = Client::of(&lab);
    assert!(other.connect().line("RPUSH queue job\r\n").contains("has used its quota"));
    assert_eq!(length(2, true), two);
}
