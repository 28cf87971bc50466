//! Tests `backup` and `restore` with an S3 bucket on a third-party server. A bucket supports everything that
//! a directory does, and the access keys are never stored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::backup::Two;
use crate::backup::interrupt::{PAGES, kill_command_at};
use crate::backup::point_in_time::{Follower, stored_moment_in};
use crate::export::{content, records};
use crate::support::s3::{ACCOUNT, S3Server};

/// The suffix that the server gives to the file of an object.
const OBJECT: &str = "._S3rver_object";

/// Gives access to the objects in the server's own directory.
trait Objects {
    fn object(&self, key: &str) -> PathBuf;
    /// The keys below a prefix.
    fn keys(&self, prefix: &str) -> Vec<String>;
}

impl Objects for S3Server {
    fn object(&self, key: &str) -> PathBuf {
        self.directory.path().join(format!("backups/{key}{OBJECT}"))
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path().join("backups").join(prefix)).into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut keys: Vec<String> =
            names.filter_map(|name| Some(format!("{prefix}/{}", name.strip_suffix(OBJECT)?))).collect();
        keys.sort();
        keys
    }
}

/// Hides the developer's own AWS settings, which could send the requests elsewhere.
fn point_at(command: &mut Command, port: u16) {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    command
        .env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}"))
        .env("AWS_CONFIG_FILE", "/nonexistent")
        .env("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent");
}

struct BucketSetup {
    two: Two,
    server: S3Server,
}

impl BucketSetup {
    fn command(&self, line: &str, key: &str) -> Command {
        let mut command = self.two.loopback.stage.program();
        command.args(shlex::split(line).expect("words"));
        point_at(&mut command, self.server.port);
        if !key.is_empty() {
            command.env("AWS_ACCESS_KEY_ID", key).env("AWS_SECRET_ACCESS_KEY", ACCOUNT);
        }
        command
    }

    #[track_caller]
    fn exits_with(&self, line: &str, key: &str, status: i32) -> String {
        let Output { status: ended, stdout, stderr } = self.command(line, key).output().expect("it runs");
        let output = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        assert_eq!(ended.code(), Some(status), "{line}\n{output}");
        output
    }

    #[track_caller]
    fn exits(&self, line: &str, status: i32) -> String {
        self.exits_with(line, ACCOUNT, status)
    }
}

/// Returns whether any file below the directory contains this text.
fn holds(directory: &Path, text: &str) -> bool {
    fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| match entry.path() {
        path if path.is_dir() => holds(&path, text),
        path => fs::read(path).is_ok_and(|bytes| memchr::memmem::find(&bytes, text.as_bytes()).is_some()),
    })
}

#[test]
#[ignore = "needs Node.js"]
fn a_killed_backup_to_a_bucket_resumes_restores_elsewhere_and_stores_no_credentials() {
    let loopback = BucketSetup { two: Two::started(3000), server: S3Server::started() };
    let key = loopback.two.loopback.stage.state().join("key").display().to_string();
    loopback.exits(&format!("backup key {key}"), 0);
    let recipients = loopback.two.recipients(&key);
    let (to, from) = ("--to s3://backups/dkc", "--from s3://backups/dkc");
    let create = format!("backup create -n c0 --backup one {to} --encrypt-to {recipients} --yes");

    // The command is refused before it starts any work.
    assert!(loopback.exits_with(&create, "", 1).contains("AWS_ACCESS_KEY_ID"));
    assert!(loopback.exits_with(&create, "STRANGER", 1).contains("InvalidAccessKeyId"));
    assert!(loopback.exits(&create.replace("s3://backups", "s3://nowhere"), 1).contains("NoSuchBucket"));
    assert!(loopback.exits(&format!("{create} --dry-run"), 0).contains("to s3://backups/dkc/one, encrypted"));
    assert_eq!(loopback.server.keys("dkc/one"), [""; 0], "a dry run writes nothing");

    // Kill the command after it has taken its snapshot. It then continues with the same snapshot.
    let before = loopback.two.export("c0", "default");
    kill_command_at(PAGES, &loopback.two.loopback, "c0", &mut loopback.command(&create, ACCOUNT));
    let progress = loopback.server.object("dkc/one/progress.json");
    assert!(progress.exists());
    assert!(
        !loopback.server.object("dkc/one/manifest.json").exists(),
        "it was not whole when the shell was killed"
    );
    assert!(
        !loopback.exits(&format!("backup list {from}"), 0).contains("one"),
        "what is not whole is no backup"
    );
    loopback.two.loopback.ok("data set -n c0 later v");
    loopback.exits("resume --yes", 0);
    assert!(!progress.exists());
    assert!(loopback.exits(&format!("backup list {from}"), 0).contains("one"));
    assert!(loopback.exits(&format!("backup show one {from} -o json"), 0).contains("\"cluster\": \"c0\""));
    assert!(loopback.exits(&format!("backup verify one {from}"), 0).contains("its records were not read"));
    assert!(loopback.exits(&create, 4).contains("DKC-E0733"));

    // Test a damaged, a truncated and a missing object.
    let chunks = loopback.server.keys("dkc/one").into_iter().filter(|key| key.ends_with(".age"));
    let chunk = loopback.server.object(&chunks.max().expect("a chunk"));
    let original = fs::read(&chunk).unwrap();
    let restore = format!("restore -n c1 --backup one {from} --identity {key} --yes");
    for damaged in [Some([&original[..], b"x"].concat()), Some(original[..original.len() / 2].to_vec()), None]
    {
        damaged.map_or_else(|| fs::remove_file(&chunk), |bytes| fs::write(&chunk, bytes)).unwrap();
        assert!(loopback.exits(&format!("backup verify one {from}"), 4).contains("DKC-E0732"));
        assert!(loopback.exits(&restore, 4).contains("nothing changed"));
    }
    fs::write(&chunk, &original).unwrap();
    assert_eq!(content(&loopback.two.export("c1", "default")).len(), 0);

    loopback.exits(&restore, 0);
    loopback.two.equal("c1", "default", &before);
    assert!(content(&before).len() > content(&records()).len());

    fs::write(loopback.server.object("dkc/one/thesis.txt"), "years of work").unwrap();
    loopback.exits(&format!("backup delete one {from} --confirm one"), 0);
    assert_eq!(loopback.exits(&format!("backup list {from} -o json"), 0).trim(), "[]");
    let left = loopback.server.keys("dkc/one");
    assert!(left.iter().all(|key| key.ends_with("thesis.txt")), "{left:?}");
    for directory in [loopback.two.loopback.stage.inventory().to_owned(), loopback.two.loopback.stage.state()]
    {
        assert!(!holds(&directory, ACCOUNT), "a key is in {}", directory.display());
    }
    let BucketSetup { two, server } = loopback;
    let port = server.port;
    drop(server);
    let mut list = two.loopback.stage.program();
    list.args(["backup", "list", "--from", "s3://backups/dkc"]);
    point_at(&mut list, port);
    list.env("AWS_ACCESS_KEY_ID", ACCOUNT).env("AWS_SECRET_ACCESS_KEY", ACCOUNT);
    let output = list.output().expect("it runs");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("DKC-E0731"));
}

#[test]
#[ignore = "needs Node.js"]
fn a_continuous_backup_in_a_bucket_restores_a_point_in_time() {
    let loopback = BucketSetup { two: Two::started(10), server: S3Server::started() };
    let from = "--from s3://backups/dkc";
    let follower = Follower::of(
        &mut loopback.command("backup follow -n c0 --to s3://backups/dkc --unencrypted", ACCOUNT),
    );
    let list = || loopback.exits(&format!("backup list {from} -o json"), 0);
    stored_moment_in(list);
    loopback.two.loopback.ok("data set -n c0 followed v");
    let (wanted, at) = (loopback.two.export("c0", "default"), stored_moment_in(list));
    loopback.two.loopback.ok("data set -n c0 followed later");
    stored_moment_in(list);
    follower.stop();
    assert!(loopback.exits(&format!("backup verify c0.changes {from}"), 0).contains("with 2 changes"));
    for line in ["backup verify c0.changes", "restore -n c1 --at latest --dry-run"] {
        assert!(loopback.exits(line, 0).contains("is in s3://backups/dkc"), "{line}");
    }
    loopback.exits(&format!("restore -n c1 --at {at} {from} --yes"), 0);
    loopback.two.equal("c1", "default", &wanted);
    loopback.exits(&format!("backup delete c0.changes {from} --confirm c0.changes"), 0);
    assert_eq!(loopback.server.keys("dkc/c0.changes"), [""; 0]);
}
