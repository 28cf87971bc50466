//! Tests `data export` and `data import` on a running server, with every type, large collections and
//! truncated files. Other programs load the other export formats.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::loopback::Here;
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
fn exported(here: &Here, words: &str) -> String {
    let output = here.run(&format!("data export -n c0 {words}"));
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn file(here: &Here, name: &str) -> PathBuf {
    here.stage.state().join(name)
}

#[test]
fn an_export_matches_the_import_and_truncated_files_change_nothing() {
    let here = Here::running(1);
    let (from, to) = (file(&here, "from.jsonl"), file(&here, "to.jsonl"));
    fs::write(&from, records()).unwrap();
    let import = format!("data import -n c0 {}", from.display());
    assert!(here.ok(&format!("{import} --dry-run")).contains("would store 12 records in c0"));
    here.exits(&format!("{import} --dry-run --exit-code"), 10);
    assert_eq!(content(&exported(&here, "")).len(), 0);
    assert!(here.ok(&import).contains("12 records"));
    here.ok(&format!("data export -n c0 --to {}", to.display()));
    let written = fs::read_to_string(&to).unwrap();
    assert_eq!(content(&written), content(&records()));
    assert_eq!(here.ok("data print -n c0 plain").trim(), "\"plain\" => \"v\"");

    // An existing file is not overwritten, and no temporary file is left beside it.
    assert!(here.exits(&format!("data export -n c0 --to {}", to.display()), 1).contains("DKC-E0727"));
    assert_eq!(fs::read_to_string(&to).unwrap(), written);
    assert!(!file(&here, "to.jsonl.part").exists());

    // Import into another namespace. A second import changes nothing, and keys that already exist there can
    // be kept.
    let import =
        |words: &str| here.ok(&format!("data import -n c0 --namespace other {words} {}", to.display()));
    import("");
    here.ok("data set -n c0 --namespace other plain changed");
    assert!(import("--keep-existing").contains("kept as they were"));
    assert_eq!(here.ok("data print -n c0 --namespace other plain").trim(), "\"plain\" => \"changed\"");
    import("");
    assert_eq!(content(&exported(&here, "--namespace other")), content(&written));
    assert_eq!(content(&exported(&here, "--prefix large-")).len(), 2);

    // A file that is truncated or damaged on its last line is refused before the first record is imported.
    let torn = file(&here, "torn.jsonl");
    let lines: Vec<&str> = written.lines().collect();
    for (text, why) in [
        (lines[..lines.len() - 1].join("\n"), "cut short"),
        (written.replace(r#"{"end":{"records":"#, r#"{"end":{"records":1"#), "records, but"),
        (format!("{}\n{{\"key\":", lines[0]), "line 2"),
    ] {
        fs::write(&torn, text).unwrap();
        let said = here.exits(&format!("data import -n c0 --namespace third {}", torn.display()), 2);
        assert!(
            said.contains("DKC-E0728") && said.contains(why) && said.contains("nothing changed"),
            "{said}"
        );
    }
    assert_eq!(content(&exported(&here, "--namespace third")).len(), 0);
    assert!(here.exits("data import -n c0 /nonexistent", 1).contains("DKC-E0727"));
    an_import_that_was_killed_ends_the_same_when_it_is_repeated(&here, &from);
    transcripts::play(Path::new("tests/transcripts/running/data.dkc"), &here.stage);
}

/// Kill the import between two parts of a list. Afterwards the list must not contain any part twice.
fn an_import_that_was_killed_ends_the_same_when_it_is_repeated(here: &Here, from: &Path) {
    let mut shell = here.stage.program();
    let mut shell = shell
        .args(["data", "import", "-n", "c0", "--namespace", "killed", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // The import holds back the last of these lines until the next line arrives.
    let begin: String = records().lines().take(9).map(|line| format!("{line}\n")).collect();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(begin.as_bytes()).unwrap();
    let list = r#"{"text":"large-list"}"#;
    wait_for("two parts of the list", Duration::from_secs(60), || {
        let there = content(&exported(here, "--namespace killed --prefix large-list"));
        there.get(list).filter(|(_, elements, _)| elements.len() == 18_000).map(|_| ())
    });
    assert!(shell.try_wait().unwrap().is_none(), "it is in the middle");
    shell.kill().unwrap();
    shell.wait().unwrap();
    drop(input);
    assert!(
        here.ok(&format!("data import -n c0 --namespace killed {}", from.display())).contains("12 records")
    );
    assert_eq!(content(&exported(here, "--namespace killed")), content(&records()));
}

/// A local Redis process on its own port.
pub struct Redis {
    child: Child,
    pub port: u16,
    pub directory: tempfile::TempDir,
}

impl Redis {
    pub fn start() -> Redis {
        Redis::with("save \"\"")
    }

    /// Starts a Redis with these lines in its configuration.
    pub fn with(lines: &str) -> Redis {
        Redis::of("redis-server", lines, None)
    }

    /// Starts this program, which first loads the RDB file if there is one.
    pub fn of(program: &str, lines: &str, file: Option<&Path>) -> Redis {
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
fn redis_and_memcached_load_the_exports_in_their_formats() {
    let here = Here::running(1);
    let (from, resp) = (file(&here, "from.jsonl"), file(&here, "c0.resp"));
    fs::write(&from, records()).unwrap();
    here.ok(&format!("data import -n c0 {}", from.display()));
    here.ok(&format!("data export -n c0 --format redis --to {}", resp.display()));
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
    let text = file(&here, "c0.memcached");
    let said = here.exits(&format!("data export -n c0 --format memcached --to {}", text.display()), 1);
    assert!(said.contains("left out"), "{said}");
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
    let (mut reader, mut said) = (BufReader::new(stream), String::new());
    while !said.ends_with("END\r\n") {
        assert!(reader.read_line(&mut said).unwrap() > 0, "closed after: {said}");
    }
    child.kill().unwrap();
    child.wait().unwrap();
    said
}
