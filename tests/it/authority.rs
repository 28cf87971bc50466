//! Tests `authority`. The certificate authority of a lost inventory is restored from its encrypted copy and
//! can sign again. An authority that the cluster does not trust is refused.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::loopback::Loopback;
use crate::support::shared::free_port;

/// Creates a key, and returns its file and its public key.
pub fn key(loopback: &Loopback, name: &str) -> (String, String) {
    let file = loopback.stage.state().join(name).display().to_string();
    let output = loopback.ok(&format!("backup key {file} -o json"));
    let at = output.find("age1").expect("the public key");
    (file, output[at..].split('"').next().expect("it ends").to_owned())
}

#[test]
fn the_authority_of_a_lost_inventory_is_imported_and_the_cluster_grows() {
    let loopback = Loopback::running(2);
    let (mine, recipient) = key(&loopback, "mine");
    let (others, _) = key(&loopback, "others");
    let file = |name: &str| loopback.stage.state().join(name).display().to_string();
    let (to_key, by_word, word) = (file("to-key.age"), file("by-word.age"), file("word"));
    // A short passphrase is refused, because it protects the key that gives access to the whole cluster.
    fs::write(&word, "a\n").expect("written");
    let refused =
        loopback.exits(&format!("authority export -n c0 --to {by_word} --passphrase-file {word}"), 2);
    assert!(refused.contains("1 of at least 15 characters"), "{refused}");
    assert!(!std::path::Path::new(&by_word).exists());
    fs::write(&word, "correct horse battery staple\n").expect("written");

    let export = format!("authority export -n c0 --to {to_key} --encrypt-to {recipient}");
    loopback.ok(&format!("{export} --dry-run"));
    assert!(!std::path::Path::new(&to_key).exists(), "a dry run writes nothing");
    loopback.exits(&format!("authority export -n c0 --to {to_key}"), 5);
    loopback.ok(&export);
    assert!(loopback.exits(&export, 1).contains("it exists"), "a copy is never overwritten");
    loopback.ok(&format!("authority export -n c0 --to {by_word} --passphrase-file {word}"));
    let authority = loopback.stage.inventory().join("authority");
    let secret = fs::read_to_string(authority.join("c0/ca.key")).expect("the key");
    for copy in [&to_key, &by_word] {
        assert_eq!(fs::metadata(copy).expect("it is there").permissions().mode() & 0o777, 0o600);
        let bytes = fs::read(copy).expect("a copy");
        assert!(!String::from_utf8_lossy(&bytes).contains(secret.lines().nth(1).expect("base64")));
    }

    fs::remove_dir_all(loopback.stage.inventory()).expect("it was there");
    fs::create_dir(loopback.stage.inventory()).expect("made");
    fs::write(loopback.stage.inventory().join(".supervised"), "").expect("written");
    let import = format!("authority import --from {to_key} --identity {mine}");
    assert!(loopback.exits(&import, 3).contains("fetch HOST"));
    let output = loopback.ok(&format!("fetch --local --data-dir {} 127.0.0.1", loopback.data()));
    assert!(output.contains("authority import"), "{output}");
    let grow = format!("grow -n c0 127.0.0.1:{} --yes", free_port());
    let refused = loopback.exits(&grow, 4);
    assert!(refused.contains("DKC-E0450") && refused.contains("authority import"), "{refused}");
    assert!(
        loopback.run("check").stderr.windows(16).any(|part| part == b"authority import"),
        "check says it"
    );

    let refuses = |line: &str, exit: i32, want: &str| {
        let refused = loopback.exits(line, exit);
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

    loopback.ok(&format!("{import} --dry-run"));
    assert!(!authority.join("c0/ca.key").exists(), "a dry run writes nothing");
    let output = loopback.ok(&format!("authority import --from {by_word} --passphrase-file {word}"));
    assert!(output.contains("2 of 2 servers"), "{output}");
    assert_eq!(fs::read_to_string(authority.join("c0/ca.key")).expect("the key"), secret);
    assert!(loopback.ok(&import).contains("there already"));
    loopback.ok(&grow);
    loopback.ok("tls rotate -n c0 --overlap --yes");
    let audit = fs::read_to_string(loopback.stage.inventory().join("audit.jsonl")).expect("the audit log");
    assert!(audit.contains("authority import") && !audit.contains("correct horse"), "{audit}");

    // The copy holds the previous authority. Nodes that trust another authority would refuse the certificates
    // that it signs.
    let certificate = fs::read(authority.join("c0/ca.pem")).expect("the certificate");
    loopback.ok("tls rotate -n c0 --ca --yes");
    let successor = file("successor.age");
    loopback.ok(&format!("authority export -n c0 --to {successor} --encrypt-to {recipient}"));
    assert!(loopback.exits(&import, 4).contains("another authority of cluster c0"));
    fs::rename(authority.join("c0"), file("newer")).expect("moved");
    refuses(&import, 4, "do not trust this authority");
    fs::rename(file("newer"), authority.join("c0")).expect("moved back");

    // Another operator's inventory still has the previous authority.
    fs::write(authority.join("c0/ca.pem"), certificate).expect("written");
    fs::write(authority.join("c0/ca.key"), &secret).expect("written");
    let output = loopback.ok(&format!("authority import --from {successor} --identity {mine}"));
    assert!(output.contains("so it is set aside"), "{output}");
    assert_eq!(fs::read_to_string(authority.join("c0/retired.key")).expect("the former key"), secret);
    loopback.ok("tls rotate -n c0 --overlap --yes");
    loopback.ok("status cluster --short");
}

#[test]
fn the_authority_of_another_cluster_with_the_same_name_is_refused() {
    let loopback = Loopback::registered(1);
    loopback.deploy();
    let (mine, recipient) = key(&loopback, "mine");
    let copy = loopback.stage.state().join("copy.age").display().to_string();
    loopback.ok(&format!("authority export -n c0 --to {copy} --encrypt-to {recipient}"));
    let other = Loopback::registered(1);
    let refused = other.exits(&format!("authority import --from {copy} --identity {mine}"), 4);
    assert!(refused.contains("another cluster c0") && refused.contains("DKC-E0523"), "{refused}");
    assert!(!other.stage.inventory().join("authority").exists());
}
