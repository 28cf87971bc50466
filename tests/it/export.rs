//! Tests `data export` and `data import` on a running server, with every type, large collections and
//! truncated files. Other programs load the other export formats.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::transcripts;

/// More elements than fit into one part of a page.
const LARGE: usize = 25_000;
const FAR_AHEAD_MS: u64 = 4_102_444_800_000;

/// Returns records of every type, as another program might write them.
pub fn records() -> String {
    let mut text = format!(
        r#"{{"key":{{"text":"plain"}},"type":"string","value":{{"text":"v"}},"flags":7}}
{{"key":{{"base64":"/wA="}},"type":"string","value":{{"base64":"AP8="}},"expires_at_ms":{FAR_AHEAD_MS}}}
{{"key":{{"text":"list"}},"type":"list","value":[{{"text":"b"}},{{"text":"a"}},{{"text":"b"}}]}}
{{"key":{{"text":"hash"}},"type":"hash","value":[[{{"text":"f"}},{{"text":"v"}}]],"expires_at_ms":{FAR_AHEAD_MS}}}
{{"key":{{"text":"set"}},"type":"set","value":[{{"text":"m"}}]}}
{{"key":{{"text":"scores"}},"type":"sorted_set","value":[[{{"text":"low"}},"-inf"],[{{"text":"half"}},"0.5"]]}}
"#
    );
    for (kind, prefix) in [("list", "l"), ("set", "s")] {
        let elements: Vec<String> = (0..LARGE).map(|n| format!(r#"{{"text":"{prefix}{n}"}}"#)).collect();
        for (part, elements) in elements.chunks(9_000).enumerate() {
            let continues = if part > 0 { r#","continues":true"# } else { "" };
            let elements = elements.join(",");
            writeln!(
                text,
                r#"{{"key":{{"text":"large-{kind}"}},"type":"{kind}","value":[{elements}]{continues}}}"#
            )
            .unwrap();
        }
    }
    text
}

/// Returns the content of an export by key, with its parts joined. Each entry has the type, the elements and
/// the remaining fields. The order of the elements matters only if the type has an order.
pub fn content(export: &str) -> BTreeMap<String, (String, Vec<String>, String)> {
    let mut all: BTreeMap<String, (String, Vec<String>, String)> = BTreeMap::new();
    for line in export.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let Some(key) = record.get("key") else { continue };
        let elements = match &record["value"] {
            Value::Array(elements) => elements.iter().map(Value::to_string).collect(),
            value => vec![value.to_string()],
        };
        let kind = record["type"].as_str().unwrap().to_owned();
        let rest = format!("{} {}", record["flags"], record["expires_at_ms"]);
        if record["continues"] == Value::Bool(true) {
            all.get_mut(&key.to_string()).unwrap().1.extend(elements)
        } else {
            drop(all.insert(key.to_string(), (kind, elements, rest)))
        }
    }
    for (kind, elements, _) in all.values_mut() {
        if kind != "list" {
            elements.sort();
        }
    }
    all
}

/// Returns what the export writes to standard output.
fn exported(loopback: &Loopback, words: &str) -> String {
    let output = loopback.run(&format!("data export -n c0 {words}"));
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn file(loopback: &Loopback, name: &str) -> PathBuf {
    loopback.stage.state().join(name)
}

#[test]
fn an_export_matches_the_import_and_truncated_files_change_nothing() {
    let loopback = Loopback::running(1);
    let (from, to) = (file(&loopback, "from.jsonl"), file(&loopback, "to.jsonl"));
    fs::write(&from, records()).unwrap();
    let import = format!("data import -n c0 {}", from.display());
    assert!(loopback.ok(&format!("{import} --dry-run")).contains("would store 12 records in c0"));
    loopback.exits(&format!("{import} --dry-run --exit-code"), 10);
    assert_eq!(content(&exported(&loopback, "")).len(), 0);
    assert!(loopback.ok(&import).contains("12 records"));
    loopback.ok(&format!("data export -n c0 --to {}", to.display()));
    let written = fs::read_to_string(&to).unwrap();
    assert_eq!(content(&written), content(&records()));
    assert_eq!(loopback.ok("data print -n c0 plain").trim(), "\"plain\" => \"v\"");

    // An existing file is not overwritten, and no temporary file is left beside it.
    assert!(loopback.exits(&format!("data export -n c0 --to {}", to.display()), 1).contains("DKC-E0727"));
    assert_eq!(fs::read_to_string(&to).unwrap(), written);
    assert!(!file(&loopback, "to.jsonl.part").exists());

    // Import into another namespace. A second import changes nothing, and keys that already exist there can
    // be kept.
    let import =
        |words: &str| loopback.ok(&format!("data import -n c0 --namespace other {words} {}", to.display()));
    import("");
    loopback.ok("data set -n c0 --namespace other plain changed");
    assert!(import("--keep-existing").contains("kept as they were"));
    assert_eq!(loopback.ok("data print -n c0 --namespace other plain").trim(), "\"plain\" => \"changed\"");
    import("--confirm c0");
    assert_eq!(content(&exported(&loopback, "--namespace other")), content(&written));
    assert_eq!(content(&exported(&loopback, "--prefix large-")).len(), 2);

    // A file that is truncated or damaged on its last line is refused before the first record is imported.
    let torn = file(&loopback, "torn.jsonl");
    let lines: Vec<&str> = written.lines().collect();
    for (text, reason) in [
        (lines[..lines.len() - 1].join("\n"), "cut short"),
        (written.replace(r#"{"end":{"records":"#, r#"{"end":{"records":1"#), "records, but"),
        (format!("{}\n{{\"key\":", lines[0]), "line 2"),
    ] {
        fs::write(&torn, text).unwrap();
        let output = loopback.exits(&format!("data import -n c0 --namespace third {}", torn.display()), 2);
        assert!(
            output.contains("DKC-E0728") && output.contains(reason) && output.contains("nothing changed"),
            "{output}"
        );
    }
    assert!(loopback.exits("data export -n c0 --namespace third", 1).contains("third has no keys"));
    assert!(loopback.exits("data import -n c0 /nonexistent", 1).contains("DKC-E0727"));
    a_killed_import_gives_the_same_result_when_repeated(&loopback, &from);
    transcripts::play(Path::new("tests/transcripts/running/data.dkc"), &loopback.stage);
    an_import_fails_only_if_another_one_writes_the_same_key(&loopback, &from);
    an_expired_collection_in_parts_is_no_conflict(&loopback);
}

/// Starts an import that has stored two parts of the large list, and stores the third when its input ends.
fn paused_import(loopback: &Loopback, namespace: &str) -> (Child, ChildStdin) {
    let mut shell = loopback.stage.program();
    let mut shell = shell
        .args(["data", "import", "-n", "c0", "--namespace", namespace, "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The import holds back the last of these lines until the next line arrives.
    let begin: String = records().lines().take(9).map(|line| format!("{line}\n")).collect();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(begin.as_bytes()).unwrap();
    let list = r#"{"text":"large-list"}"#;
    wait_for("two parts of the list", Duration::from_secs(60), || {
        let imported = content(&exported(loopback, &format!("--namespace {namespace} --prefix large-list")));
        imported.get(list).filter(|(_, elements, _)| elements.len() == 18_000).map(|_| ())
    });
    assert!(shell.try_wait().unwrap().is_none(), "it is in the middle");
    (shell, input)
}

fn an_import_fails_only_if_another_one_writes_the_same_key(loopback: &Loopback, from: &Path) {
    for (paused, other, status) in [("same", "same", 1), ("apart", "beside", 0)] {
        let (shell, input) = paused_import(loopback, paused);
        loopback.ok(&format!("data import -n c0 --namespace {other} {} --confirm c0", from.display()));
        drop(input);
        let output = shell.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{text}");
        assert_eq!(text.contains("\"large-list\" changed while"), status == 1, "{text}");
        crate::support::advice::every_error_has_a_line_that_works("data import", &text);
        let list = r#"{"text":"large-list"}"#;
        let stored = content(&exported(loopback, &format!("--namespace {paused}")));
        assert_eq!(stored[list], content(&records())[list]);
    }
}

fn an_expired_collection_in_parts_is_no_conflict(loopback: &Loopback) {
    let path = file(loopback, "expired.jsonl");
    let key = r#"{"text":"large-list"}"#;
    fs::write(&path, records().replace(key, &format!(r#"{key},"expires_at_ms":1600000000000"#))).unwrap();
    loopback.ok(&format!("data import -n c0 --namespace expired {}", path.display()));
    let mut want = content(&records());
    want.remove(key);
    assert_eq!(content(&exported(loopback, "--namespace expired")), want);
}

/// Kill the import between two parts of a list. Afterwards the list must not contain any part twice.
fn a_killed_import_gives_the_same_result_when_repeated(loopback: &Loopback, from: &Path) {
    let (mut shell, input) = paused_import(loopback, "killed");
    shell.kill().unwrap();
    shell.wait().unwrap();
    drop(input);
    assert!(
        loopback
            .ok(&format!("data import -n c0 --namespace killed {} --confirm c0", from.display()))
            .contains("12 records")
    );
    assert_eq!(content(&exported(loopback, "--namespace killed")), content(&records()));
}

/// A local Redis process on its own port.
pub struct Redis {
    child: Child,
    pub port: u16,
    pub directory: tempfile::TempDir,
}

impl Redis {
    pub fn start() -> Redis {
        Redis::with_config("save \"\"")
    }

    /// Starts a Redis with these lines in its configuration.
    pub fn with_config(lines: &str) -> Redis {
        Redis::start_program("redis-server", lines, None)
    }

    /// Starts this program, which first loads the RDB file if there is one.
    pub fn start_program(program: &str, lines: &str, file: Option<&Path>) -> Redis {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("redis.conf"), lines).unwrap();
        if let Some(file) = file {
            fs::copy(file, directory.path().join("dump.rdb")).unwrap();
        }
        let port = free_port();
        let child = Command::new(program)
            .current_dir(&directory)
            .args(["redis.conf", "--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(lines.starts_with("sentinel").then_some("--sentinel"))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        wait_for("redis", Duration::from_secs(20), || TcpStream::connect(("127.0.0.1", port)).ok());
        Redis { child, port, directory }
    }

    pub fn cli(&self, words: &[&str], input: &[u8]) -> String {
        let mut child = Command::new("redis-cli")
            .args(["-p", &self.port.to_string()])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        String::from_utf8_lossy(&child.wait_with_output().unwrap().stdout).trim().to_owned()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // This Redis persists nothing, so it can be killed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "needs memcached and Redis"]
fn redis_and_memcached_load_the_exports_in_their_formats() {
    let loopback = Loopback::running(1);
    let (from, resp) = (file(&loopback, "from.jsonl"), file(&loopback, "c0.resp"));
    fs::write(&from, records()).unwrap();
    loopback.ok(&format!("data import -n c0 {}", from.display()));
    let export = format!("data export -n c0 --format redis --to {}", resp.display());
    loopback.dkc(&export).exits(1).says("the flags of 1 record are not exported");
    let redis = Redis::start();
    assert!(redis.cli(&["--pipe"], &fs::read(&resp).unwrap()).contains("errors: 0"));
    for (words, want) in [
        (&["dbsize"][..], "8".to_owned()),
        (&["get", "plain"], "v".into()),
        (&["lrange", "list", "0", "-1"], "b\na\nb".into()),
        (&["hgetall", "hash"], "f\nv".into()),
        (&["pexpiretime", "hash"], FAR_AHEAD_MS.to_string()),
        (&["zscore", "scores", "low"], "-inf".into()),
        (&["llen", "large-list"], LARGE.to_string()),
        (&["lindex", "large-list", "-1"], format!("l{}", LARGE - 1)),
        (&["scard", "large-set"], LARGE.to_string()),
    ] {
        assert_eq!(redis.cli(words, b""), want, "{words:?}");
    }

    // memcached has only strings, and its protocol cannot express keys with arbitrary bytes. The export skips
    // seven records and reports that.
    let text = file(&loopback, "c0.memcached");
    let output = loopback.exits(&format!("data export -n c0 --format memcached --to {}", text.display()), 1);
    assert!(output.contains("left out"), "{output}");
    assert_eq!(load_into_memcached(&fs::read(&text).unwrap()), "VALUE plain 7 1\r\nv\r\nEND\r\n");
}

/// Loads the commands into a local memcached, and returns its reply for the key `plain`.
fn load_into_memcached(commands: &[u8]) -> String {
    let port = free_port();
    let mut child = Command::new("memcached")
        .args(["-l", "127.0.0.1", "-u", "root", "-p", &port.to_string()])
        .spawn()
        .unwrap();
    let mut stream =
        wait_for("memcached", Duration::from_secs(20), || TcpStream::connect(("127.0.0.1", port)).ok());
    stream.write_all(commands).unwrap();
    stream.write_all(b"get plain\r\n").unwrap();
    let (mut reader, mut output) = (BufReader::new(stream), String::new());
    while !output.ends_with("END\r\n") {
        assert!(reader.read_line(&mut output).unwrap() > 0, "closed after: {output}");
    }
    child.kill().unwrap();
    child.wait().unwrap();
    output
}
