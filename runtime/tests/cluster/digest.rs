//! Tests `DIGEST` in each place that derives a reply: the slave, a transaction, a script and the control
//! socket of a server.

use dkc_base::ids::Namespace;
use dkc_cluster::control::{ControlReply, DataRequest};
use dkc_kv::{Reply, Value};

use crate::lab::Lab;
use crate::scripts::redis;

/// The digest of `Hello world`, from Redis's manual.
const DIGEST: &str = "b6acb9d84a38ff74";
const NIL: &str = "$-1\r\n";
const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

#[test]
fn digest_works_alone_in_a_transaction_in_a_script_and_without_a_pair() {
    let lab = Lab::bootstrapped(1, 4, |_| {});
    lab.wait_for_leaders();
    let (_slave, mut application) = redis(&lab);
    let digest = format!("$16\r\n{DIGEST}\r\n");
    application.check("SET s \"Hello world\"\r\nRPUSH l a\r\n", "+OK\r\n:1\r\n");

    for (key, want) in [("s", digest.as_str()), ("absent", NIL), ("l", WRONG_TYPE)] {
        application.check(&format!("DIGEST {key}\r\n"), want);
        application.check(&format!("MULTI\r\nDIGEST {key}\r\n"), "+OK\r\n+QUEUED\r\n");
        application.check("EXEC\r\n", &format!("*1\r\n{want}"));
        application.check(&format!("EVAL_RO \"return redis.pcall('digest', KEYS[1])\" 1 {key}\r\n"), want);
    }

    // A transaction across slots sees its own write. With `DBSIZE`, the slave builds the reply in steps.
    application.check("MULTI\r\nINCR n\r\nDIGEST n\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    application.check(
        "DIGEST s\r\nEXEC\r\n",
        &format!("+QUEUED\r\n*3\r\n:1\r\n$16\r\n65cd25028f98f158\r\n{digest}"),
    );
    application.check("MULTI\r\nDIGEST s\r\nDBSIZE\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    application.check("EXEC\r\n", &format!("*2\r\n{digest}:3\r\n"));

    let commands = vec![vec!["DIGEST".into(), "s".into()]];
    let request = DataRequest::Run { namespace: Namespace::default(), commands, watched: None };
    assert_eq!(lab.servers[0].data(request), ControlReply::Data(Reply::Value(Value::Text(DIGEST.into()))));

    application.check(&format!("DELEX s IFDEQ {DIGEST}\r\nDIGEST s\r\n"), &format!(":1\r\n{NIL}"));
}
