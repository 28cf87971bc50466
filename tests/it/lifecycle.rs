//! Tests the basic workflow as an operator types it: from registering hosts to a replicated, fsynced key, and
//! then the teardown.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use crate::loopback::Loopback;
use crate::support::cluster::{self, bootstrapped};
use crate::support::lab::Lab;
use crate::support::terminal::Terminal;
use crate::support::{wait_for, wait_for_state};

/// Runs the session from the documentation on a terminal, with one host that has systemd and three that do
/// not.
#[test]
#[ignore = "needs root for a lab"]
fn the_documented_session_works_at_a_terminal() {
    let lab = Lab::up(4, &[1]);
    let mut shell = lab.terminal(&[]);
    let ask = |shell: &mut Terminal, line: &str, wants: &[&str]| {
        shell.prompt().line(line);
        for want in wants {
            match *want {
                "y" | "n" => shell.line(want),
                want => shell.expect(want),
            };
        }
    };
    let seen = |shell: &mut Terminal, begin: &str| {
        let screen = shell.screen();
        assert!(
            screen.lines().any(|line| line.starts_with(begin)),
            "no line {begin}… on the screen:\n{screen}"
        );
    };
    ask(&mut shell, "register host --user dkc --accept-new 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.14", &[]);
    ask(&mut shell, "show host 10.77.0.11", &["hostname: \"10.77.0.11\"", "user: \"dkc\""]);
    ask(&mut shell, "register cluster --name c0 10.77.0.11:8020 10.77.0.12:8020 10.77.0.13:8020", &[]);
    ask(&mut shell, "show cluster", &["name: c0", "No.: 0", "No.: 2"]);
    ask(&mut shell, "register slave --cluster c0 --host 10.77.0.14", &[]);
    ask(&mut shell, "register pair --id 0 --listen 127.0.0.1:11211", &[]);
    ask(&mut shell, "check", &["0 fail"]);
    ask(&mut shell, "deploy", &["[y/N]", "y"]);
    // The next prompt has appeared, so the progress display has ended. The final state of every host must
    // still be visible.
    ask(&mut shell, "set", &["timeout: 5s"]);
    for host in 11..=14 {
        seen(&mut shell, &format!("10.77.0.{host}: ok"));
    }
    // Untrusted text cannot move the cursor. This covers the output of programs, and a file that was changed
    // on its host.
    let escape = "\\u{1b}[2J";
    ask(&mut shell, r"exec 10.77.0.11 -- printf 'a\033[2Jb\n'", &[&format!("10.77.0.11: a{escape}b")]);
    let failing = r#"exec 10.77.0.11 -- sh -c 'printf "a\033[2Jerr\n" >&2'"#;
    ask(&mut shell, failing, &[&format!("10.77.0.11: a{escape}err")]);
    let file = "$(ls /var/lib/dkc/c0-0/node.yaml /home/dkc/.local/share/dkc/c0-0/node.yaml 2>/dev/null)";
    lab.sh("h1", &format!(r"printf '# \033[2J\n' >>{file}")).ok();
    ask(&mut shell, "deploy", &[&format!("-# {escape}"), "[y/N]", "n", "Nothing changed."]);
    ask(&mut shell, "deploy", &["[y/N]", "y"]);
    ask(&mut shell, "start cluster --name c0", &["[y/N]", "y"]);
    ask(&mut shell, "status cluster --short", &["c0: running"]);
    ask(&mut shell, "start slave --id 0", &["[y/N]", "y"]);
    ask(&mut shell, "set", &["timeout: 5s"]);
    seen(&mut shell, "10.77.0.14: ok");
    ask(&mut shell, "data set -n c0 test-key test-value", &[]);
    ask(&mut shell, "data print -n c0 test-key", &["\"test-key\" => \"test-value\""]);
    ask(&mut shell, "stop cluster --name c0", &["slave 0 still uses c0"]);
    ask(&mut shell, "stop slave --id 0", &["[y/N]", "y"]);
    ask(&mut shell, "stop cluster --name c0", &["[y/N]", "y"]);
    ask(&mut shell, "status cluster --short", &["c0: stopped"]);
    ask(&mut shell, "quit", &[]);
    assert_eq!(shell.ends(), 0);
}

/// Each check begins with all nodes running. Only h2 has systemd.
#[test]
#[ignore = "needs root for a lab"]
fn a_cluster_serves_clients_and_works_after_a_kill_a_recreation_and_a_restart() {
    let lab = bootstrapped(4, &[2]);
    an_application_beside_a_slave_needs_to_know_nothing_of_the_servers(&lab);
    under_systemd_a_killed_daemon_restarts_and_stop_and_start_use_its_unit(&lab);
    lab.dkc("start slave --id 0 --yes").ok();
    a_destroyed_cluster_leaves_nothing_and_is_recreated_empty(&lab);
    lab.dkc("start slave --id 0 --yes").ok();
    a_restarted_cluster_keeps_its_data(&lab);
}

fn an_application_beside_a_slave_needs_to_know_nothing_of_the_servers(lab: &Lab) {
    lab.sh("h4", "printf hello > /tmp/greeting && memccp --servers=127.0.0.1:11211 /tmp/greeting").ok();
    lab.sh("h4", "memccat --servers=127.0.0.1:11211 greeting").ok().prints("hello");
    lab.dkc("data print -n c0 greeting").ok().prints("\"greeting\" => \"hello\"");
    let requests = "set a 5 0 3\r\nabc\r\ngets a\r\nincr a 1\r\nset n 0 0 2\r\n41\r\nincr n 1\r\ndelete a\r\nget a\r\nquit\r\n";
    let output = cluster::exchange(lab, "h4", 11211, requests);
    let version = output
        .lines()
        .find(|l| l.starts_with("VALUE a"))
        .and_then(|l| l.split(' ').nth(4))
        .unwrap_or("?")
        .to_owned();
    let want = format!(
        "STORED\r\nVALUE a 5 3 {version}\r\nabc\r\nEND\r\n\
         CLIENT_ERROR cannot increment or decrement non-numeric value\r\nSTORED\r\n42\r\nDELETED\r\nEND\r\n"
    );
    assert_eq!(output, want);
}

/// Runs on a terminal. h3 is frozen, so it accepts a connection but never answers.
fn replies_are_shown_while_another_host_is_waited_for(lab: &Lab) {
    let mut shell = lab.terminal(&[]);
    shell.prompt();
    lab.run(&["freeze", "h3"]).ok();
    shell.line("status cluster -n c0 --timeout 20s");
    wait_for("h1's reply beside h3's absent one", Duration::from_secs(30), || {
        let screen = shell.screen();
        let shows = |host: &str, text: &str| screen.contains(&format!("{host:20} {text}"));
        (shows("10.77.0.11", "c0-0 running") && shows("10.77.0.13", "…")).then_some(())
    });
    lab.run(&["thaw", "h3"]).ok();
    shell.prompt().line("quit");
    shell.ends();
}

fn a_restarted_cluster_keeps_its_data(lab: &Lab) {
    lab.dkc("data set -n c0 kept yes").ok();
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.dkc("status cluster --short").says("c0: stopped");
    lab.dkc("data print -n c0 kept")
        .exits(7)
        .says("c0 is not running")
        .says("start cluster -n c0")
        .never_says("Broken pipe");
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("start cluster -n c0 --yes").ok().says("nothing to do");
    replies_are_shown_while_another_host_is_waited_for(lab);
    // The shell does not wait for a host without power once the other servers report its server as DOWN.
    lab.run(&["kill", "h3"]).ok();
    wait_for("status to go by what the ring says of h3", Duration::from_secs(60), || {
        let output = lab.dkc("status cluster -n c0 -o json").stdout;
        (output.contains("the ring has it DOWN") && output.contains("\"degraded\"")).then_some(())
    });
}

fn a_destroyed_cluster_leaves_nothing_and_is_recreated_empty(lab: &Lab) {
    lab.dkc("data set -n c0 k v").ok();
    lab.dkc("destroy cluster -n c0 --yes").exits(4).says("destroy slave --id 0");
    lab.dkc("destroy slave --id 0 --yes").ok();
    lab.dkc("destroy cluster -n c0 --yes").exits(5).says("to confirm: c0@g");
    lab.dkc("destroy cluster -n c0 --confirm c0@g1").exits(5).says("nothing changed");
    let plan = lab.dkc("destroy cluster -n c0 --dry-run").ok().stdout.clone();
    let word =
        plan.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect("the word").to_owned();
    lab.dkc(&format!("destroy cluster -n c0 --confirm {word} --with-programs")).ok();
    for host in ["h1", "h2", "h3"] {
        lab.sh(host, "ls -A /var/lib/dkc; ls /etc/systemd/system")
            .never_says("c0-")
            .never_says("bin")
            .never_says("dkcd@");
    }
    lab.dkc("destroy cluster -n c0 --yes").ok().says("nothing to do");
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data print -n c0 k").exits(1).says("value is not found");
}

fn under_systemd_a_killed_daemon_restarts_and_stop_and_start_use_its_unit(lab: &Lab) {
    const UNIT: &str = "dkcd@c0-1.service";
    let shown = |message: &str| {
        // The node uses the login user's own service manager, so nothing on the host runs as root for it.
        let text = [
            "env",
            "XDG_RUNTIME_DIR=/run/user/2000",
            "systemctl",
            "--user",
            "show",
            "--value",
            "-p",
            message,
            UNIT,
        ];
        lab.run(&[&["as", "dkc", "h2"], &text[..]].concat()).ok().stdout.trim().to_owned()
    };
    lab.dkc("data set -n c0 kept yes").ok();
    let killed = shown("MainPID");
    assert_ne!(killed, "0", "the daemon on h2 is not systemd's");
    lab.on("h2", &["kill", "-9", &killed]).ok();
    wait_for("systemd to start the daemon again", Duration::from_secs(60), || {
        (shown("ActiveState") == "active" && !["0", &killed].contains(&shown("MainPID").as_str()))
            .then_some(())
    });
    wait_for_state("running", Duration::from_secs(30), |line| lab.dkc(line));
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    assert_eq!(shown("ActiveState"), "inactive");
    lab.dkc("start cluster -n c0 --yes").ok();
    assert_eq!(shown("ActiveState"), "active");
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
}

#[test]
fn the_same_lines_work_as_arguments_from_a_file_and_from_standard_input() {
    let (loopback, _) = Loopback::bootstrapped();
    let file = |name: &str, lines: &str| {
        let path = loopback.stage.state().join(name);
        std::fs::write(&path, lines).expect("written");
        path.display().to_string()
    };
    let lines = file("lines.dkc", "data set -n c0 k v\n# a comment\ndata print -n c0 k\n");
    assert!(loopback.ok(&format!("-f {lines}")).contains("\"k\" => \"v\""));

    let mut program = loopback.stage.program();
    program.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = program.spawn().expect("it starts");
    let input = b"data print -n c0 k\nstatus cluster --short\n";
    shell.stdin.take().expect("a pipe").write_all(input).expect("written");
    let piped = shell.wait_with_output().expect("it ends");
    let output = String::from_utf8_lossy(&piped.stdout);
    assert!(
        piped.status.success() && output.contains("\"k\" => \"v\"") && output.contains("c0: running"),
        "{output}"
    );

    let bad = file("bad.dkc", "show host\nnonsense\nshow cluster\n");
    let output = loopback.exits(&format!("-f {bad}"), 2);
    assert!(output.contains("bad.dkc:2") && !output.contains("name: c0"), "{output}");

    assert_eq!(loopback.ok("status css --short").trim(), "c0: running");
    assert_eq!(loopback.ok("status memcache --short").trim(), "slave 0: running");
    assert!(loopback.ok("status cluster -o json").contains("\"running\""));
}
