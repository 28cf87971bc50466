//! Tests that `logs --follow` prints new lines from several nodes until Ctrl-C, and leaves no process behind.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::loopback::Loopback;
use crate::support::wait_for;

/// Returns the local processes that have this directory in their arguments, except the daemons.
fn followers(directory: &str) -> usize {
    let all = std::fs::read_dir("/proc").expect("processes").flatten();
    let cmdline = all.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    cmdline.filter(|cmdline| cmdline.starts_with("tail") && cmdline.contains(directory)).count()
}

#[test]
fn the_logs_of_several_nodes_are_followed_until_ctrl_c() {
    let loopback = Loopback::running(2);
    let seen = loopback.stage.state().join("seen");
    let file = std::fs::File::create(&seen).expect("a file");
    let mut shell = loopback
        .stage
        .program()
        .args(["logs", "-n", "c0", "--follow", "--lines", "3", "-o", "jsonl"])
        .stdout(file)
        .stderr(Stdio::null())
        .spawn()
        .expect("the program runs");
    let nodes = || -> Vec<String> {
        let text = std::fs::read_to_string(&seen).unwrap_or_default();
        let complete = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        complete.map(|line| format!("{} {}", line["node"], line["line"])).collect()
    };
    wait_for("lines of both nodes", Duration::from_secs(30), || {
        let nodes = nodes();
        ["c0-0", "c0-1"].iter().all(|name| nodes.iter().any(|line| line.contains(name))).then_some(())
    });
    // Lines that are written from now on arrive too.
    let log = format!("{}/c0-1/log/dkcd.log", loopback.data());
    let mut log = std::fs::OpenOptions::new().append(true).open(log).expect("its log");
    std::io::Write::write_all(&mut log, b"a line that was not there before\n").expect("written");
    wait_for("the new line", Duration::from_secs(30), || {
        nodes().iter().any(|line| line.contains("c0-1") && line.contains("not there before")).then_some(())
    });
    assert!(followers(&loopback.data()) > 0);
    kill(Pid::from_raw(shell.id().cast_signed()), Signal::SIGINT).expect("it runs");
    assert_eq!(shell.wait().expect("ended").code(), Some(130));
    wait_for("nothing to follow any more", Duration::from_secs(30), || {
        (followers(&loopback.data()) == 0).then_some(())
    });
    let refused = loopback.exits("logs -n c0 --follow -o json", 2);
    assert!(refused.contains("-o jsonl"), "{refused}");
}
