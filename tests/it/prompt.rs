//! Tests the interactive prompt: abbreviated words, clearing a line, pasting, quitting and being terminated.

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use crate::support::terminal::Terminal;
use crate::support::wait_for;
use crate::transcripts::Stage;

/// Opens the prompt on an inventory, with its own state directory.
fn open(stage: &Stage) -> Terminal {
    let inventory = stage.inventory().display().to_string();
    let state = stage.state().display().to_string();
    let environment =
        [("DKC_INVENTORY", inventory.as_str()), ("XDG_STATE_HOME", state.as_str()), ("NO_COLOR", "1")];
    let mut terminal = Terminal::start(&[env!("CARGO_BIN_EXE_dkc")], &environment);
    terminal.expect("(dkc) ");
    terminal
}

#[test]
fn a_shortened_word_is_shown_in_full_and_run() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.line("reg ho 10.0.0.1").expect("(dkc) register host 10.0.0.1").prompt();
    terminal.line("list host").expect("10.0.0.1").prompt();
    terminal.line("st").expect("'st' is ambiguous: start, stop, status").prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
}

#[test]
fn the_prompt_shows_the_current_cluster_and_undeployed_changes() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.line("register cluster -n c0 10.0.0.1 10.0.0.2 10.0.0.3").expect("(dkc*) ");
    terminal.line("use cluster c0").expect("(dkc:c0*) ");
    terminal.line("use none").expect("(dkc*) ");
    terminal.type_text("\x04");
    assert_eq!(terminal.ends(), 0);
}

#[test]
fn ctrl_c_clears_the_line_and_an_open_quote_continues_on_the_next() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.type_text("register host 10.0.0.9\x03").prompt();
    terminal.line("register host \\").line("10.0.0.1").prompt();
    terminal.line("list host").expect("10.0.0.1\r\n").prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
    assert!(!terminal.text().contains("10.0.0.9\r\n10.0.0.1"));
}

#[test]
fn a_paste_of_several_lines_is_shown_and_confirmed_once() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    let paste = "\x1b[200~register host 10.0.0.1\nregister host 10.0.0.2\n\x1b[201~\r";
    terminal.type_text(paste).expect("2 commands:").expect("[y/N]").line("n").prompt();
    terminal
        .type_text(paste)
        .expect("2 commands:")
        .expect("[y/N]")
        .line("y")
        .expect("(dkc) register host 10.0.0.2")
        .prompt();
    terminal.line("list host").expect("10.0.0.1\r\n10.0.0.2\r\n").prompt();
    terminal.line("history").expect("2 (current)").prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
}

#[test]
fn lines_that_are_typed_ahead_are_run_in_turn() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.type_text("register host 10.0.0.1\rregister host 10.0.0.2\rlist host\r");
    terminal.expect("10.0.0.1\r\n10.0.0.2\r\n").prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
}

#[test]
fn tab_completes_names_of_the_inventory() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.line("register host 10.77.0.11").prompt();
    terminal
        .type_text("show host 10\t")
        .expect("10.77.0.11")
        .type_text("\r")
        .expect("hostname: \"10.77.0.11\"")
        .prompt();
    terminal.line("quit");
    assert_eq!(terminal.ends(), 0);
}

#[test]
fn the_history_is_saved_and_readable_only_by_its_owner() {
    use std::os::unix::fs::PermissionsExt;
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.line("list cluster").prompt().line("quit");
    terminal.ends();
    let history = stage.state().join("dkc/history");
    assert!(std::fs::read_to_string(&history).expect("a history").contains("list cluster"));
    assert_eq!(std::fs::metadata(&history).expect("a history").permissions().mode() & 0o777, 0o600);
    let mut again = open(&stage);
    again.type_text("\x1b[A\x1b[A").expect("list cluster");
}

#[test]
fn secrets_redacted_from_the_audit_log_are_also_kept_out_of_the_history() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    let secrets = [
        "data set -n c0 k S3CRET --encrypt",
        "dat set -n c0 k S3CRET",
        "data set -n c0 k S3CRET --encrypted",
        "data queue push -n c0 q S3CRET",
        "exec 10.0.0.1 -- mysql -pS3CRET",
        "restore -n c0 --backup b --identity AGE-SECRET-KEY-1S3CRET",
        "list host # 'as it was typed'",
    ];
    for line in secrets {
        terminal.line(line).prompt();
    }
    // The history of the current session still has the line as it was typed.
    terminal.type_text("\x1b[A\x1b[A\x1b[A").expect("mysql -pS3CRET").type_text("\x03").prompt().line("quit");
    terminal.ends();
    let history = std::fs::read_to_string(stage.state().join("dkc/history")).expect("a history");
    assert!(!history.contains("S3CRET"), "{history}");
    for kept in
        ["data set -n c0 k … --encrypt\n", "exec 10.0.0.1 -- mysql …", "list host # 'as it was typed'"]
    {
        assert!(history.contains(kept), "{kept}: {history}");
    }
}

#[test]
fn pruning_an_empty_place_prints_one_note() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    let text = terminal.line("backup prune --keep-last 1").expect("nothing to remove").text();
    assert!(!text.contains("nothing to show"), "{text}");
}

#[test]
fn sigterm_exits_the_prompt_and_a_nested_playground_without_leftovers() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.terminate();
    assert_eq!(terminal.ends(), 130);
    let mut terminal = open(&stage);
    terminal.line("playground --servers 1 --slaves 0").expect("quit removes it").expect("(dkc play:c0) ");
    let text = terminal.text();
    let place =
        text.split("runs in ").nth(1).and_then(|rest| rest.split_whitespace().next()).expect("its directory");
    assert!(std::path::Path::new(place).exists() && !text.contains("plan op-"), "{text}");
    let run = |line: &str| {
        let output =
            stage.program().args(["--inventory", &format!("{place}/inventory"), "-c", line]).output();
        crate::support::Ran::of(line.to_owned(), &output.unwrap()).ok()
    };
    for id in [7, 8] {
        run(&format!("register slave --id {id}; register pair --id {id} --listen {place}/{id}.sock"));
    }
    run("modify slave --id 8 --here; deploy --dry-run --long; backup schedule --every daily --dry-run")
        .says(&format!("{place}/data/c0-slave7"))
        .says(&format!("{place}/on-localhost/c0-slave8"))
        .says(&format!("{place}/units"));
    terminal.terminate();
    assert_eq!(terminal.ends(), 130);
    assert!(!std::path::Path::new(place).exists());
}

/// The address of the slave in the playground of a process, once its ports are chosen.
fn slave_address(pid: u32) -> Option<String> {
    let mut open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let marker =
        open.find_map(|file| fs::read_link(file.path()).ok().filter(|to| to.ends_with(".dkc-playground")))?;
    let inventory = fs::read_to_string(marker.with_file_name("inventory/inventory.yaml")).ok()?;
    let (_, listen) = inventory.split_once("listen:")?;
    Some(listen.lines().next()?.trim_matches([' ', '"', '\'']).to_owned())
}

#[test]
fn a_playground_whose_port_is_taken_while_it_starts_tries_other_ports() {
    let stage = Stage::empty();
    // The test can lose the race for the port, although the slave is the last node to start.
    for _ in 0..5 {
        let mut command = stage.program();
        command.args(["playground", "--servers", "1"]);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let address = wait_for("the ports", Duration::from_secs(60), || slave_address(shell.id()));
        let taken = TcpListener::bind(&address);
        shell.stdin.take().unwrap().write_all(b"data set k v --namespace default\n").unwrap();
        let ended = shell.wait_with_output().unwrap();
        let output = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
        assert!(ended.status.success() && output.contains("stored"), "{output}");
        if taken.is_ok() {
            assert!(output.contains("trying other ports"), "{output}");
            return;
        }
    }
    panic!("the test never got the port");
}

#[test]
fn top_uses_the_full_screen_and_restores_the_terminal() {
    let stage = Stage::empty();
    let mut terminal = open(&stage);
    terminal.line("playground --servers 1 --slaves 1").expect("quit removes it").prompt();
    // The second sample provides the rates.
    terminal.line("top --interval 500ms").expect("\x1b[?1049h").expect_screen("0 writes/s  write p50");
    let ring = "0".repeat(140);
    for want in ["c0: running", "servers 1   tablets 3   slaves 1   events", "leads/holds", &ring, "q end"] {
        terminal.expect_screen(want);
    }
    terminal
        .type_text("\t")
        .expect_screen("operations/s  records")
        .type_text("\r")
        .expect_screen("c0 tablet 0");
    terminal.expect_screen("slots             0 to 5460 (5461)");
    terminal.type_text("\x1b").expect_screen("leader  voters").type_text("\t").expect_screen("servers  what");
    terminal.type_text("\r").expect_screen("c0 slave 0").expect_screen("listens on");
    terminal
        .type_text("\x1b")
        .expect_screen("servers  what")
        .type_text("?")
        .expect_screen("any key ends this help");
    // The first `q` only closes the help.
    terminal.type_text("q").expect_screen("q end").type_text("q").expect("\x1b[?1049l").prompt();
    assert!(!terminal.screen().contains("clients  servers"), "{}", terminal.screen());
    // Ctrl-C ends `top` too, and the prompt then reads keys as before.
    terminal
        .line("top")
        .expect("\x1b[?1049h")
        .expect_screen("q end")
        .type_text("\x03")
        .expect("\x1b[?1049l")
        .prompt();
    // `status --watch` uses the same full screen. Its other forms print their output again at each refresh.
    terminal.line("status --watch=500ms").expect("\x1b[?1049h").expect_screen("0 writes/s  write p50");
    terminal.type_text("q").expect("\x1b[?1049l").prompt();
    terminal.line("status cluster c0 --watch").expect("\x1b[?1049h").expect_screen("q end");
    terminal.type_text("\x03").expect("\x1b[?1049l").prompt();
    terminal
        .line("status --short --watch=100ms")
        .expect("\x1b[2J")
        .expect("c0: running")
        .expect("c0: running");
    terminal.type_text("\x03").prompt();
    assert_eq!(terminal.text().matches("\x1b[?1049h").count(), 4, "only whole clusters fill the screen");
    terminal.line("metrics --id 0").expect("dkc_slave_connections 0").prompt();
    terminal.line("quit").expect("removing it").prompt().line("quit");
    assert_eq!(terminal.ends(), 0);
}
