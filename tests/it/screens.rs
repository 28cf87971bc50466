//! Tests the output on terminals with 80 or 120 columns and 24 rows.

use crate::support::terminal::Terminal;
use crate::transcripts::Stage;

const ROWS: u16 = 24;

fn open(stage: &Stage, args: &[&str], pager: &str) -> Terminal {
    let (inventory, state) = (stage.inventory().display().to_string(), stage.state().display().to_string());
    let environment =
        [("DKC_INVENTORY", &*inventory), ("XDG_STATE_HOME", &state), ("NO_COLOR", "1"), ("DKC_PAGER", pager)];
    let mut terminal = Terminal::start(&[&[env!("CARGO_BIN_EXE_dkc")], args].concat(), &environment);
    terminal.prompt().resize(80, ROWS);
    terminal
}

fn seen(terminal: &mut Terminal, line: &str) -> String {
    terminal.run(line, || "n".into()).trim().to_owned()
}

fn everything_fits(servers: usize) {
    let stage = Stage::empty();
    let mut shell = open(&stage, &["playground", "--servers", &servers.to_string(), "--slaves", "0"], "");
    seen(&mut shell, "modify config log_level=debug");
    let lines = [
        "help",
        "restart cluster --rolling --dry-run",
        "apply config --dry-run",
        "status",
        "show instance",
        "show config",
    ];
    let screens = [80, 120]
        .map(|columns| (usize::from(columns), lines.map(|line| seen(shell.resize(columns, ROWS), line))));
    let mut answers = ["d", "n"].into_iter();
    let asked = shell.run("apply config", || answers.next().unwrap().into());
    shell.line("quit").ends();

    for (columns, [help, restart, apply, status, instances, config]) in screens {
        eprintln!("{help}\n{restart}\n{apply}\n{status}\n{instances}\n{config}");
        let rows = |text: &str| {
            text.lines().map(|line| line.chars().count().div_ceil(columns).max(1)).sum::<usize>()
        };
        assert!([&help, &restart, &apply].iter().all(|text| rows(text) < usize::from(ROWS)));
        assert!(restart.contains("impact: c0 keeps serving") && restart.contains("undo:"));
        assert_eq!(apply.matches("log_level: debug").count(), 1);
        let of_servers = &status[status.find("\n  0 ").unwrap() + 1..];
        assert_eq!((rows(of_servers), status.contains("SERVICE IN")), (servers, false));
        assert_eq!(rows(&instances), servers + 1);
        assert_eq!(rows(&config), dkc_cluster::config::PARAMETERS.len() + 1);
        assert!(config.find("log_level") < config.find(" default\n"));
    }
    assert_eq!(
        (asked.matches("Apply?").count(), asked.matches("log_level: debug").count()),
        (2, servers + 1)
    );
    assert!(asked.trim_end().ends_with("\nNothing changed.") && !asked.contains("error["), "{asked}");
}

#[test]
fn status_plans_help_and_parameters_fit_the_terminal() {
    everything_fits(std::env::var("SERVERS").map_or(3, |count| count.parse().unwrap()));
}

#[test]
fn only_output_taller_than_the_screen_goes_to_the_pager() {
    let stage = Stage::empty();
    let mut shell = open(&stage, &[], "sed s/^/paged:/");
    assert!(seen(&mut shell, "help --long").starts_with("paged:Run on this machine"));
    assert!(seen(&mut shell, "help").starts_with("Run on this machine"));
    assert!(
        seen(&mut open(&stage, &[], "no-such-pager -R"), "help --long").starts_with("Run on this machine")
    );
}

#[test]
fn a_line_with_several_commands_and_files_runs_nothing_if_one_is_invalid() {
    let stage = Stage::empty();
    let mut shell = open(&stage, &[], "");
    let file = stage.state().join("the hosts").display().to_string();
    seen(
        &mut shell,
        &format!("register host h1; help > '{file}'; list host > '{file}'; list host >> '{file}' # twice"),
    );
    for bad_line in [
        format!("list hots > '{file}'"),
        "register host h2;h3".into(),
        format!("list host '>' '{file}'"),
        format!("playground > '{file}'"),
    ] {
        assert!(seen(&mut shell, &bad_line).contains("error["), "{bad_line}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "h1\nh1\n");
    assert!(seen(&mut shell, "list host > /dev/full").contains("No space left"));
    assert!(seen(&mut shell, "register host h2 > /no/such").contains("cannot write /no/such"));
    assert_eq!(seen(&mut shell, "list host"), "h1");
}

#[test]
fn a_batch_is_checked_before_it_runs_and_may_use_the_names_that_it_registers() {
    let stage = Stage::empty();
    let run = |commands: &str| {
        let output = stage.program().args(["-c", commands]).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(run("register host h1; list host; deploy --dry-rum"), (2, String::new()));
    assert_eq!(run("register host h1; list 'host"), (2, String::new()));
    assert_eq!(run("register cluster -n c0 h2; use c0; list host; quit; notes"), (0, "h2\n".into()));
}

#[test]
#[ignore = "needs Redis"]
fn a_new_password_comes_with_an_address_that_clients_can_use() {
    let stage = Stage::empty();
    let mut shell = open(&stage, &[], "");
    shell.resize(120, ROWS);
    seen(&mut shell, "register host h4; register cluster -n c0 h1; register slave --cluster c0 --host h4");
    let redis =
        seen(&mut shell, "register pair --id 0 --protocol redis --spread --listen 0.0.0.0:6380 --password");
    let password = redis.split_once("Password:").expect(&redis).1.split_whitespace().next().unwrap();
    assert!(redis.contains(&format!(" rediss://default:{password}@h4:6380\n")), "{redis}");
    assert!(redis.ends_with(" redis-cli -h h4 -p 6380 --tls --cacert c0.pem --askpass"), "{redis}");
    let memcached = seen(&mut shell, "register pair --id 0 --listen '[::]:11212' --password");
    assert!(memcached.contains(" h4:11212, with TLS") && !memcached.contains("redis"), "{memcached}");
    let file = stage.state().join("password");
    seen(&mut shell, &format!("modify pair --id 0 --listen 0.0.0.0:6380 --password > {}", file.display()));
    assert_eq!(std::fs::read_to_string(file).unwrap().len(), password.len() + 1);
}

#[test]
fn tab_offers_members_parameters_and_their_values() {
    let stage = Stage::empty();
    let mut shell = open(&stage, &[], "");
    seen(&mut shell, "register cluster -n c0 h1 h2");
    shell.type_text("help; shrink --no \t\t").expect("c0: h2:8020").type_text("\x03").prompt();
    shell.type_text("modify config log_le\td\t").expect_screen("modify config log_level=debug");
}

#[test]
fn at_the_prompt_bench_removes_its_keys_and_plans_state_data_loss() {
    let stage = Stage::empty();
    let mut shell = open(&stage, &["playground"], "");
    seen(
        &mut shell,
        "use namespace dkc-bench; bench --fill --keys 2; bench --seconds 1 --keys 2 --reads 100",
    );
    let kept = seen(&mut shell, "data keys");
    seen(&mut shell, "data set other v; bench --seconds 1 --keys 3000; bench --fill --keys 2 --remove");
    let [left, out, short] = ["data keys", "SERVICEOUT --no 2 --dry-run", "status cluster --short -o jsonl"]
        .map(|line| seen(&mut shell, line));
    let [before, _, after, table] =
        ["status", "backup create --yes", "status", "status -o table"].map(|line| seen(&mut shell, line));
    shell.line("quit").ends();
    assert!(before.contains("  Backups: none recorded") && before.contains("DISK FREE"), "{before}");
    assert!(after.lines().any(|line| line.starts_with("  Backups: ") && line.ends_with(" ago")), "{after}");
    assert!(table.contains("UPTIME") && !table.contains("DISK"), "{table}");
    assert!(kept.contains("bench:1") && left.contains("other") && !left.contains("bench:"), "{kept} {left}");
    assert!(out.contains("c0 then has 2 of 3 replicas and tolerates 0 failures"), "{out}");
    assert_eq!(short, r#"{"name":"c0","status":"running"}"#);
}
