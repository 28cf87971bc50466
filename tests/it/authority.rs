//! Tests `authority`. The certificate authority of a lost inventory is restored from its encrypted copy and
//! can sign again. An authority that the cluster does not trust is refused.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::loopback::Here;
use crate::support::shared::free_port;

/// Creates a key, and returns its file and its public key.
pub fn key(here: &Here, name: &str) -> (String, String) {
    let file = here.stage.state().join(name).display().to_string();
    let said = here.ok(&format!("backup key {file} -o json"));
    let at = said.find("age1").expect("the public key");
    (file, said[at..].split('"').next().expect("it ends").to_owned())
}

#[test]
fn the_authority_of_a_lost_inventory_is_imported_and_the_cluster_grows() {
    let here = Here::running(2);
    let (mine, recipient) = key(&here, "mine");
    let (others, _) = key(&here, "others");
    let file = |name: &str| here.stage.state().join(name).display().to_string();
    let (to_key, by_word, word) = (file("to-key.age"), file("by-word.age"), file("word"));
    // A short passphrase is refused, because it protects the key that gives access to the whole cluster.
    fs::write(&word, "a\n").expect("written");
    let refused = here.exits(&format!("authority export -n c0 --to {by_word} --passphrase-file {word}"), 2);
    assert!(refused.contains("1 of at least 15 characters"), "{refused}");
    assert!(!std::path::Path::new(&by_word).exists());
    fs::write(&word, "correct horse battery staple\n").expect("written");

    let export = format!("authority export -n c0 --to {to_key} --encrypt-to {recipient}");
    here.ok(&format!("{export} --dry-run"));
    assert!(!std::path::Path::new(&to_key).exists(), "a dry run writes nothing");
    here.exits(&format!("authority export -n c0 --to {to_key}"), 5);
    here.ok(&export);
    assert!(here.exits(&export, 1).contains("it exists"), "a copy is never overwritten");
    here.ok(&format!("authority export -n c0 --to {by_word} --passphrase-file {word}"));
    let authority = here.stage.inventory().join("authority");
    let secret = fs::read_to_string(authority.join("c0/ca.key")).expect("the key");
    for copy in [&to_key, &by_word] {
        assert_eq!(fs::metadata(copy).expect("it is there").permissions().mode() & 0o777, 0o600);
        let bytes = fs::read(copy).expect("a copy");
        assert!(!String::from_utf8_lossy(&bytes).contains(secret.lines().nth(1).expect("base64")));
    }

    fs::remove_dir_all(here.stage.inventory()).expect("it was there");
    fs::create_dir(here.stage.inventory()).expect("made");
    fs::write(here.stage.inventory().join(".supervised"), "").expect("written");
    let import = format!("authority import --from {to_key} --identity {mine}");
    assert!(here.exits(&import, 3).contains("fetch HOST"));
    let said = here.ok(&format!("fetch --local --data-dir {} 127.0.0.1", here.data()));
    assert!(said.contains("authority import"), "{said}");
    let grow = format!("grow -n c0 127.0.0.1:{} --yes", free_port());
    let refused = here.exits(&grow, 4);
    assert!(refused.contains("DKC-E0450") && refused.contains("authority import"), "{refused}");
    assert!(here.run("check").stderr.windows(16).any(|part| part == b"authority import"), "check says it");

    let refuses = |line: &str, exit: i32, want: &str| {
        let refused = here.exits(line, exit);
        assert!(refused.contains(want), "{refused}");
        assert!(!authority.join("c0/ca.key").exists(), "{line}");
    };
    refuses(&format!("authority import --from {to_key}"), 4, "--identity FILE");
    refuses(&format!("authority import --from {to_key} --identity {others}"), 4, "DKC-E0522");
    refuses(&format!("authority import --from {by_word} --identity {mine}"), 4, "with a passphrase");
    refuses(&format!("authority import --from {by_word} --passphrase-file {mine}"), 4, "does not open it");
    refuses(&format!("authority import --from {word}"), 1, "not an exported certificate authority");
    let damaged = file("damaged.age");
    let mut bytes = fs::read(&to_key).expect("a copy");
    *bytes.last_mut().expect("not empty") ^= 1;
    fs::write(&damaged, bytes).expect("written");
    refuses(&format!("authority import --from {damaged} --identity {mine}"), 1, "it is damaged");

    here.ok(&format!("{import} --dry-run"));
    assert!(!authority.join("c0/ca.key").exists(), "a dry run writes nothing");
    let said = here.ok(&format!("authority import --from {by_word} --passphrase-file {word}"));
    assert!(said.contains("2 of 2 servers"), "{said}");
    assert_eq!(fs::read_to_string(authority.join("c0/ca.key")).expect("the key"), secret);
    assert!(here.ok(&import).contains("there already"));
    here.ok(&grow);
    here.ok("tls rotate -n c0 --yes");
    let audit = fs::read_to_string(here.stage.inventory().join("audit.jsonl")).expect("the audit log");
    assert!(audit.contains("authority import") && !audit.contains("correct horse"), "{audit}");

    // The copy holds the previous authority. Nodes that trust another authority would refuse the certificates
    // that it signs.
    here.ok("tls rotate -n c0 --ca --yes");
    assert!(here.exits(&import, 4).contains("another authority of cluster c0"));
    fs::rename(authority.join("c0"), file("newer")).expect("moved");
    refuses(&import, 4, "do not trust this authority");
    fs::rename(file("newer"), authority.join("c0")).expect("moved back");
    here.ok("status cluster --short");
}

#[test]
fn the_authority_of_another_cluster_with_the_same_name_is_refused() {
    let here = Here::registered(1);
    here.ok("deploy --yes");
    let (mine, recipient) = key(&here, "mine");
    let copy = here.stage.state().join("copy.age").display().to_string();
    here.ok(&format!("authority export -n c0 --to {copy} --encrypt-to {recipient}"));
    let other = Here::registered(1);
    let refused = other.exits(&format!("authority import --from {copy} --identity {mine}"), 4);
    assert!(refused.contains("another cluster c0") && refused.contains("DKC-E0523"), "{refused}");
    assert!(!other.stage.inventory().join("authority").exists());
}
