//! Tests the shell as a whole program: exit statuses, batches, standard input, and which output goes to which
//! stream.

use std::io::Write;
use std::process::{Output, Stdio};

use crate::loopback::Loopback;
use crate::transcripts::Stage;

/// Runs the program with arguments and standard input.
fn run(stage: &Stage, arguments: &[&str], input: &[u8]) -> Output {
    let mut child = stage
        .program()
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    // The program is allowed to exit before it has read all its input.
    let _ = child.stdin.take().expect("piped").write_all(input);
    child.wait_with_output().expect("the program ends")
}

fn registered() -> Stage {
    let stage = Stage::empty();
    let script =
        b"register cluster -n c0 10.0.0.1 10.0.0.2 10.0.0.3\nregister slave --cluster c0 --host 10.0.0.1\n";
    assert!(run(&stage, &[], script).status.success());
    stage
}

fn check_exit(stage: &Stage, line: &str, want: i32) {
    let args = shlex::split(line).expect("words");
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let output = run(stage, &args, b"");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(want), "{line}: {text}");
    if want != 0 {
        assert!(output.stdout.is_empty(), "{line}: an error belongs to standard error");
        assert!(text.starts_with("error[DKC-E") || want == 10, "{line}: {text}");
    }
}

#[test]
fn each_outcome_has_its_exit_status() {
    let stage = registered();
    for (line, want) in [
        ("show host", 0),
        ("--version", 0),
        ("serve --version", 0),
        ("help", 0),
        ("start --help", 0),
        ("register host 10.0.0.9", 0),
        ("register host 10.0.0.9", 0),
        ("sho host", 2),
        ("show", 0),
        ("unregister", 2),
        ("register host", 2),
        ("register host 'no such!'", 2),
        ("register cluster -n c1 10.0.0.1:99999", 2),
        ("register pair --id 0 --protocol smtp", 2),
        ("data set -n c0", 2),
        ("-f /nonexistent show host", 2),
        ("-f /nonexistent", 1),
        ("show host 10.9.9.9", 3),
        ("show cluster c9", 3),
        ("use cluster c9", 3),
        ("unregister slave --id 7", 3),
        ("undo --to 999", 3),
        ("explain E9999", 3),
        ("register host --user other 10.0.0.9", 4),
        ("unregister host 10.0.0.1", 4),
        ("unregister cluster -n c0", 4),
        ("register pair --id 0 --listen 0.0.0.0:11211", 4),
        ("undo --broken", 4),
        ("modify host --user a 10.0.0.9 --dry-run --exit-code", 10),
        ("modify host --user dkc 10.0.0.9 --dry-run --exit-code", 0),
    ] {
        check_exit(&stage, line, want);
    }
}

/// Commands without a dry run refuse the flag, also when the program was started with it.
#[test]
fn a_dry_run_changes_nothing() {
    let stage = registered();
    assert!(run(&stage, &["register", "host", "--local", "127.0.0.1"], b"").status.success());
    let made = stage.state().with_extension("made");
    let file = made.display();
    for line in [
        format!("exec 127.0.0.1 --dry-run -- touch {file}"),
        format!("--dry-run -c 'exec 127.0.0.1 -- touch {file}'"),
        format!("report --to {file} --dry-run"),
        format!("data export -n c0 --to {file} --dry-run"),
        "data set -n c0 k v --dry-run".into(),
        "lock break --dry-run".into(),
    ] {
        check_exit(&stage, &line, 4);
        assert!(!made.exists(), "{line}");
    }
    check_exit(&stage, &format!("exec 127.0.0.1 -- touch {file}"), 0);
    assert!(made.exists());
}

/// A machine-readable refusal is one line of JSON on standard error, however the format was requested.
#[test]
fn with_json_every_refusal_is_an_object() {
    let stage = registered();
    let check = |line: &str, input: &str, id: &str, exit: i32| {
        let args = shlex::split(line).expect("words");
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let output = run(&stage, &args, input.as_bytes());
        let reply = String::from_utf8_lossy(&output.stderr).into_owned();
        let object =
            reply.lines().find(|line| line.starts_with('{')).unwrap_or_else(|| panic!("{line}: {reply}"));
        for member in [&format!("\"id\":\"{id}\""), "\"cause\":[", "\"now\":", "\"try\":", "\"what\":\""] {
            assert!(object.contains(member), "{line}: {member} is not in {object}");
        }
        assert_eq!(output.status.code(), Some(exit), "{line}: {reply}");
        assert!(!reply.contains("error["), "{line}: {reply}");
    };
    check("show cluster c9 -o json", "", "DKC-E0302", 3);
    check("-o json unregister cluster -n c0", "", "DKC-E0402", 4);
    check("sho host --output=json", "", "DKC-E0102", 2);
    check("register host -ojsonl", "", "DKC-E0101", 2);
    check("-f - -o json", "show cluster c9\n", "DKC-E0302", 3);
    check("", "set output json\nshow cluster c9\n", "DKC-E0302", 3);
    check("-o json -f /nonexistent", "", "DKC-E0106", 1);
    let text = |args: &[&str]| String::from_utf8_lossy(&run(&stage, args, b"").stdout).into_owned();
    assert_eq!(text(&["lock", "show", "-o", "json"]), "[]\n");
    let settings = text(&["set", "-o", "jsonl", "--timeout", "7s"]);
    assert!(settings.starts_with("{\"setting\":\"output\",\"value\":\"jsonl\"}\n"), "{settings}");
}

/// If only one cluster is registered, commands use it by default, except those that lose data.
#[test]
fn the_only_cluster_needs_no_name_except_in_destructive_commands() {
    let stage = registered();
    check_exit(&stage, "modify config heartbeat_ms=60", 0);
    check_exit(&stage, "destroy cluster", 2);
    check_exit(&stage, "restore --backup one --into-live", 2);
    check_exit(&stage, "unregister cluster", 2);
    check_exit(&stage, "register cluster -n c1 10.0.0.4", 0);
    let output = run(&stage, &["modify", "config", "heartbeat_ms=70"], b"");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("registered are c0, c1") && output.status.code() == Some(2), "{text}");
}

#[test]
fn a_batch_stops_at_the_first_failure_and_names_its_line() {
    let stage = Stage::empty();
    let output = run(&stage, &[], b"register host a\n\n# what follows fails\nshow host b\nregister host c\n");
    assert_eq!(output.status.code(), Some(3));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("(standard input):4:"), "{text}");
    let hosts = run(&stage, &["list", "host"], b"");
    assert_eq!(String::from_utf8_lossy(&hosts.stdout), "a\n");
}

#[test]
fn the_same_commands_work_as_arguments_from_a_file_and_from_standard_input() {
    let stage = registered();
    let file = stage.inventory().join("words");
    std::fs::write(&file, "list host\n").expect("written");
    let file = file.display().to_string();
    let wanted = run(&stage, &["list", "host"], b"").stdout;
    assert!(!wanted.is_empty());
    for (arguments, input) in [
        (vec!["-f", file.as_str()], "".as_bytes()),
        (vec!["-f", "-"], b"list host"),
        (vec!["-c", "list host"], b""),
        (vec![], b"list host\nquit\nlist host\n"),
    ] {
        assert_eq!(run(&stage, &arguments, input).stdout, wanted, "{arguments:?}");
    }
}

#[test]
fn malformed_lines_are_refused_and_not_run() {
    let stage = Stage::empty();
    let long = [b"register host a".to_vec(), vec![b'a'; 2 * 1024 * 1024]].concat();
    let table: [(&[u8], &str); 3] = [
        (b"register host \xff\xfe\n", "not valid UTF-8"),
        (&long, "longer than 1048576 bytes"),
        (b"register host 'a\n", "inside a quote"),
    ];
    for (input, want) in table {
        let output = run(&stage, &[], input);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains(want), "{text}");
    }
    assert!(run(&stage, &["list", "host"], b"").stdout.is_empty());
}

#[test]
fn a_broken_inventory_is_reported_with_its_line_and_replaced_only_on_request() {
    let stage = registered();
    let file = stage.inventory().join("inventory.yaml");
    let text = std::fs::read_to_string(&file).expect("an inventory");
    for broken in
        [text.replacen("replicas:", "replicaz:", 1), text[..text.len() / 2].to_owned(), String::new()]
    {
        std::fs::write(&file, &broken).expect("written");
        let output = run(&stage, &["show", "host"], b"");
        let reply = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(3), "{reply}");
        assert!(reply.contains("inventory.yaml:") && reply.contains("undo --broken"), "{reply}");
        assert_eq!(std::fs::read_to_string(&file).expect("untouched"), broken);
        check_exit(&stage, "register host 10.0.0.77", 3);
        check_exit(&stage, "undo --broken", 0);
        // Only the broken edit is undone, not the last good change.
        let without_generation = |text: &str| -> Vec<String> {
            text.lines().filter(|line| !line.starts_with("generation:")).map(str::to_owned).collect()
        };
        let restored = std::fs::read_to_string(&file).expect("an inventory");
        assert_eq!(without_generation(&restored), without_generation(&text));
        check_exit(&stage, "show host 10.0.0.1", 0);
    }
}

#[test]
fn a_closed_standard_output_is_no_error() {
    let stage = registered();
    let mut child = stage
        .program()
        .args(["show", "config", "-c", "c0"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the program ends");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn json_output_is_valid_and_standard_output_has_only_data() {
    let stage = registered();
    for verb in
        ["show host", "show cluster", "show slave", "show config -c c0", "list host", "history", "audit list"]
    {
        let args: Vec<&str> = verb.split(' ').chain(["-o", "json"]).collect();
        let output = run(&stage, &args, b"");
        let parsed: Result<serde_json::Value, _> = serde_json::from_slice(&output.stdout);
        assert!(parsed.is_ok_and(|value| value.is_array()), "{verb}");
    }
}

#[test]
fn the_audit_log_records_changes_and_refusals_and_detects_tampering() {
    let stage = registered();
    check_exit(&stage, "unregister host 10.0.0.1", 4);
    check_exit(&stage, "audit verify", 0);
    let listed = run(&stage, &["audit", "list", "-o", "jsonl"], b"");
    let last = String::from_utf8_lossy(&listed.stdout).lines().last().expect("entries").to_owned();
    assert!(last.contains("\"result\":\"DKC-E0402\"") && last.contains("unregister host 10.0.0.1"), "{last}");
    let file = stage.inventory().join("audit.jsonl");
    let text = std::fs::read_to_string(&file).expect("the record");
    std::fs::write(&file, text.replace("DKC-E0402", "done")).expect("written");
    check_exit(&stage, "register host 10.0.0.8", 0);
    check_exit(&stage, "audit verify", 1);
}

/// Shell completions call the program itself, which knows the names in the inventory.
#[test]
fn completion_in_a_shell_knows_the_inventory() {
    let stage = registered();
    let output = stage
        .program()
        .env("DKC_COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", "3")
        .env("_CLAP_COMPLETE_COMP_TYPE", "9")
        .env("_CLAP_IFS", "\n")
        .args(["--", "dkc", "show", "host", "10.0"])
        .output()
        .expect("the program runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "10.0.0.1\n10.0.0.2\n10.0.0.3");
}

#[test]
fn every_os_shell_completes_the_short_forms_of_the_prompt() {
    let stage = registered();
    for (line, want) in [
        ("stop c0/s", "c0/slave0"),
        ("restart c0 --ro", "--rolling"),
        ("-o json shrink c0 No.2", "No.2"),
        ("modify c0 log_level = deb", "debug"),
        ("drai", "drain"),
        ("hgeta", "hgetall"),
        ("status --inv", "--inventory"),
        ("--inventory missing stop c0/s", ""),
    ] {
        for shell in ["bash", "zsh", "fish"] {
            let mut program = stage.program();
            program.env("DKC_COMPLETE", shell).args(["--", "dkc"]).args(line.split(' '));
            if shell != "fish" {
                program.env("_CLAP_COMPLETE_INDEX", line.split(' ').count().to_string());
            }
            let text = String::from_utf8(program.output().expect("it runs").stdout).expect("text");
            let words: Vec<&str> = text.lines().filter_map(|line| line.split(['\t', ':']).next()).collect();
            assert_eq!(words.join(" "), want, "{shell}: {line}");
        }
    }
}

#[test]
fn a_strict_script_needs_the_target_and_the_full_form_of_a_change() {
    let stage = registered();
    for (line, want) in [
        ("restart --yes", 2),
        ("stop cluster --yes", 2),
        ("exec host -- uname", 2),
        ("modify c0 log_level=debug", 2),
        ("modify config log_level=debug", 2),
        ("modify config -c c0 log_level=debug", 0),
        ("show c0", 0),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        for output in [
            run(&stage, &[&["--strict"], &words[..]].concat(), b""),
            run(&stage, &["--strict", "-c", line], b""),
            run(&stage, &[], format!("set strict on\n{line}\n").as_bytes()),
            stage.program().env("DKC_STRICT", "1").args(&words).output().expect("it runs"),
        ] {
            let text = String::from_utf8_lossy(&output.stderr);
            assert_eq!(
                (output.status.code(), text.contains("strict mode")),
                (Some(want), want != 0),
                "{line}: {text}"
            );
        }
    }
    check_exit(&stage, "--strict -c 'use cluster c0; modify config log_level=info'", 0);
    check_exit(&stage, "--strict -c 'set strict off; modify c0 log_level=warn'", 0);
}

#[test]
fn the_setting_dry_run_applies_to_later_lines_and_cannot_undo_the_flag() {
    let stage = Stage::empty();
    check_exit(&stage, "-c 'set dry-run true; register host h1; set dry-run off; register host h2'", 0);
    check_exit(&stage, "set dry-run on", 2);
    check_exit(&stage, "--dry-run -c 'set dry-run off; register host h3'", 0);
    assert_eq!(run(&stage, &["list", "host"], b"").stdout, b"h2\n");
}

#[test]
fn show_config_can_be_limited_to_one_parameter() {
    let output = run(&registered(), &["config", "get", "log_level", "-o", "jsonl"], b"");
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one document");
    assert_eq!(document["parameter"], "log_level");
}

#[test]
fn a_bare_restart_keeps_serving_and_a_script_can_wait_for_health() {
    let (loopback, _) = Loopback::bootstrapped();
    loopback.ok("status cluster -n c0 --wait=2m");
    let steps = |line: &str| {
        let output = loopback.run(&format!("{line} --dry-run -o json"));
        let plan: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a plan");
        plan["steps"].as_array().expect("steps").len()
    };
    assert_eq!(steps("restart"), steps("restart c0 --rolling"));
    assert_ne!(steps("restart"), steps("restart c0"));
    let advises_rolling = |line: &str| loopback.ok(&format!("{line} --dry-run")).contains("add --rolling");
    assert!(advises_rolling("restart c0") && !advises_rolling("restart c0/1"));
    for line in
        ["restart cluster --yes", "stop --yes", "stop slave --yes", "--yes -c stop", "exec host -- true"]
    {
        loopback.dkc(line).exits(2).says("needs its target");
    }
    assert_eq!(loopback.terminal(&["stop", "--yes"]).expect("needs its target").ends(), 2);
    loopback.ok("stop c0/2 --yes");
    let output = loopback.run("status cluster -n c0 --short --wait --timeout 1s");
    assert!(
        !output.status.success() && output.stderr.ends_with(b"still not healthy after 1s\n"),
        "{output:?}"
    );
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| loopback.ok("status cluster -n c0 --short --wait=2m"));
        loopback.ok("start c0/2 --yes");
        assert!(waiting.join().expect("the wait ends").contains("c0: running"));
    });
}

#[test]
fn explain_answers_in_the_locales_language_or_in_the_requested_one() {
    let stage = Stage::empty();
    let explained = |locale: &str, line: &str| {
        let output = stage.program().env("LC_ALL", locale).args(line.split(' ')).output().expect("it runs");
        assert!(output.status.success());
        String::from_utf8(output.stdout).expect("text")
    };
    let english = explained("C.UTF-8", "explain DKC-E0305");
    let japanese = explained("ja_JP.UTF-8", "explain DKC-E0305");
    assert!(english.contains("not registered") && english.is_ascii(), "{english}");
    assert!(japanese.contains("登録されていません") && !japanese.contains("not registered"), "{japanese}");
    assert_eq!(explained("C.UTF-8", "explain DKC-E0305 --language ja"), japanese);
    assert_eq!(explained("ja_JP.UTF-8", "explain DKC-E0305 --language en"), english);
    // All ids are listed, each in one line.
    let listed = explained("ja_JP.UTF-8", "explain");
    assert!(listed.lines().count() > 50 && listed.contains("登録されていません"), "{listed}");
}

#[test]
fn empty_variables_count_as_unset_and_an_invalid_one_is_named() {
    let stage = Stage::empty();
    let check = |verb: &str, variables: &[(&str, &str)]| {
        let mut program = stage.program();
        program.args([verb, "--check", "--dir"]).arg(stage.state().join("absent"));
        let output = program.envs(variables.iter().copied()).output().expect("the program runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let names = "DKC_INVENTORY DKC_REDIS_LISTEN DKC_MEMCACHED_LISTEN DKC_BIND DKC_EMULATE DKC_ANNOUNCE";
    let empty: Vec<_> = names.split(' ').map(|name| (name, "")).collect();
    let (status, text) = check("serve", &empty);
    assert_eq!(status, Some(1), "only not ready: {text}");
    let (status, text) = check("serve", &[("DKC_REDIS_LISTEN", "many")]);
    assert!(status == Some(2) && text.contains("from DKC_REDIS_LISTEN"), "{text}");
}
