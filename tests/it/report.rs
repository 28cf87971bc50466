//! Tests that `report` collects everything for a bug report in one archive, without any secret.

use std::io::Read;
use std::path::Path;

use crate::loopback::Loopback;

pub fn unpacked(path: &Path) -> Vec<(String, String)> {
    let file = std::fs::File::open(path).expect("the archive");
    let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let entries = tar.entries().expect("entries").map(|entry| {
        let mut entry = entry.expect("an entry");
        let name = entry.path().expect("a name").display().to_string();
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("text");
        (name, text)
    });
    entries.collect()
}

/// Returns the lines of every private key of the cluster, from its authority and from its nodes.
fn key_lines(loopback: &Loopback) -> Vec<String> {
    let authority = std::fs::read_dir(loopback.stage.inventory().join("authority/c0")).expect("it is there");
    let nodes =
        ["c0-0/tls/node.pem", "c0-0/tls/issuer.pem"].map(|file| format!("{}/{file}", loopback.data()));
    let files = authority.flatten().map(|entry| entry.path()).chain(nodes.into_iter().map(Into::into));
    let mut lines = Vec::new();
    for file in files {
        let mut is_key = false;
        for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
            is_key = (is_key || line.contains("PRIVATE KEY")) && !line.contains("-----END");
            lines.extend((is_key && !line.starts_with("-----")).then(|| line.to_owned()));
        }
    }
    lines
}

#[test]
fn the_report_archive_has_the_diagnostics_and_no_key_token_or_password() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 a-secret-key a-secret-value");
    let token = loopback.ok("token issue -n c0 --namespace default --yes");
    let token = token.split_whitespace().find(|word| word.starts_with("dkc-token-1.")).expect("a token");
    // Plant secrets that a careless operator or another program might leave in the files that a report
    // collects.
    let log = format!("{}/c0-0/log/dkcd.log", loopback.data());
    let mut log = std::fs::OpenOptions::new().append(true).open(log).expect("its log");
    let key = std::fs::read_to_string(format!("{}/c0-0/tls/node.pem", loopback.data())).expect("a key");
    let left = format!("password: hunter2\nAuthorization: Bearer geheim\njoin {token}\n{key}\nthe end\n");
    std::io::Write::write_all(&mut log, left.as_bytes()).expect("written");

    let path = loopback.stage.state().join("report.tar.gz");
    let line = format!("report --to {} --lines 500", path.display());
    let output: serde_json::Value =
        serde_json::from_str(&loopback.ok(&format!("{line} -o json"))).expect("one array");
    assert_eq!(output[0]["left_out"].as_array().map(Vec::len), Some(0), "{output}");
    loopback.exits(&line, 1);

    let files = unpacked(&path);
    let keys = key_lines(&loopback);
    assert!(keys.len() > 6, "{keys:?}");
    let secrets = keys.iter().map(String::as_str).chain([
        "hunter2",
        "geheim",
        token.trim_start_matches("dkc-token-1."),
        "a-secret-key",
        "a-secret-value",
    ]);
    for secret in secrets {
        for (name, text) in &files {
            assert!(!text.contains(secret), "{secret} is in {name}");
        }
    }
    let text = |name: &str| {
        let found = files.iter().find(|(file, _)| file == &format!("dkc-report/{name}"));
        &found.unwrap_or_else(|| panic!("no {name}")).1
    };
    assert!(text("about.txt").contains(env!("CARGO_PKG_VERSION")));
    assert!(text("inventory.yaml").contains("c0:"));
    assert!(text("hosts/127.0.0.1.txt").contains("architecture"));
    assert!(text("check.txt").contains("fail"));
    assert!(text("nodes/c0-0/node.yaml").contains("parameters:"));
    assert!(text("nodes/c0-0/status.json").contains("\"ring_version\""));
    assert!(text("nodes/c0-0/metrics.txt").contains("dkc_"));
    assert!(text("nodes/c0-0/log.txt").contains("the end"));
    // The key's name is masked in the audit log, as it is in the command log.
    assert!(text("audit.jsonl").contains("start cluster"));
}
