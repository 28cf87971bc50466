//! Runs two sessions at the prompt on real hosts. One is the README's example with the pages that use its
//! cluster, in a cloud. The other comes from the manual of the PAXOS memcache shell.

use crate::cloud;
use crate::console_blocks::Page;
use crate::procedures::Operator;
use crate::support::cluster::{exchange, preinstall_on};
use crate::support::lab::Lab;

/// The pages that use the README's cluster, in the order in which they are played.
pub const PAGES: [&str; 2] = ["docs/src/operations/prompt.md", "docs/src/operations/maintenance.md"];
/// The README's session with more of its output.
const README_SESSION: &str = "tests/it/tour.md";

#[test]
fn the_readme_abridges_the_session_that_is_played() {
    let (readme, session) = (Page::read("README.md"), Page::read(README_SESSION));
    assert!(readme.abridges(&session), "README.md has a command or output that {README_SESSION} lacks");
    assert!(!session.abridges(&readme));
}

#[test]
#[ignore = "needs root for a lab"]
fn the_commands_of_the_readme_and_the_tour_work_as_documented() {
    let mut operator = Operator::at(Lab::up_strict_cloud(6));
    cloud::preinstall_on(&operator.lab, &["h1", "h2", "h3", "h4", "h5", "h6"]);
    operator.open();
    Page::read(README_SESSION).play(&mut operator);
    assert_eq!(exchange(&operator.lab, "h4", 6379, "GET greeting\r\nQUIT\r\n"), "$5\r\nhello\r\n+OK\r\n");
    PAGES.into_iter().for_each(|path| Page::read(path).play(&mut operator));
    cloud::operate_and_destroy(&operator.lab);
}

/// Types the commands from the manual of the PAXOS memcache shell, with the lab's addresses and user. The
/// manual describes `replace` last, but on a running cluster, so here it comes before the cluster stops.
#[test]
#[ignore = "needs root for a lab"]
fn the_session_of_the_paxos_shell_works_unchanged() {
    let lab = Lab::up(4, &[]);
    preinstall_on(&lab, &["h1", "h2", "h3", "h4"]);
    let servers = [11, 11, 12, 12, 13, 13].map(|host| format!("10.77.0.{host}:24111")).join(" ");
    let register = format!("register css --name css0 {servers}");
    let session = [
        ("register host --user dkc 10.77.0.11", ""),
        ("show host", "10.77.0.11"),
        ("register host 10.77.0.12", ""),
        ("show host 10.77.0.12", "10.77.0.12"),
        (register.as_str(), ""),
        ("show css", "name: css0"),
        ("show host -g css0", "10.77.0.13"),
        ("register memcache --css css0", ""),
        ("register pair --id 0 --server-address 10.77.0.14", ""),
        ("show memcache", "11211"),
        ("show pair", "10.77.0.14:11211"),
        ("deploy", ""),
        ("start css --name css0", ""),
        ("status css --short", "css0: running"),
        ("start memcache", ""),
        ("status memcache --short", "0: running"),
        ("stop memcache", ""),
        ("status memcache --short", "0: stopped"),
        ("register host 10.77.0.14", ""),
        ("replace --name css0 --no 0 --address 10.77.0.14:24222 10.77.0.14:24222", ""),
        ("status css", "port: 24222"),
        ("stop css --name css0", ""),
        ("status css --short", "css0: stopped"),
    ];
    let mut terminal = lab.terminal(&[]);
    terminal.prompt();
    for (line, want) in session {
        let seen = terminal.run(line, || "y".into());
        assert!(seen.contains(want) && !seen.contains("error["), "{line}: {seen}");
    }
    terminal.line("quit").ends();
}
