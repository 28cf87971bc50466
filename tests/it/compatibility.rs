//! Tests that operators' scripts keep working. The file in `tests/releases` lists the commands, flags and
//! fields of the last release, and the tests check them against the current program. After a release, replace
//! it with `RELEASE=COMMIT cargo test --workspace --test it -- --ignored
//! write_the_compatibility_file_of_a_release`. The file is generated from that commit's manual pages, book
//! and transcripts, and never changes afterwards.
//!
//! If a command line is now refused or has another meaning, `CORRECTED` lists it with the reason, and the
//! changelog has its upgrade step.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::loopback::Loopback;
use crate::support::advice::passes_batch_check;
use crate::transcripts::Stage;

const PROMPT: &str = "(dkc) ";
const RELEASES: &str = "tests/releases";

/// The prefix of each corrected command line, and the reason why its behaviour has changed.
const CORRECTED: &[(&str, &str)] = &[
    ("register config -n c0 ", "it changed a cluster instead of registering a group"),
    ("use cluster c0; register config ", "the same"),
    ("show cluster c0 -o yaml", "`config` was a group's name or a copy of `parameters`"),
];

fn is_corrected(line: &str) -> bool {
    CORRECTED.iter().any(|(begin, _)| line.starts_with(begin))
}

/// Returns the files of the releases. Each holds commands with their flags, lines that must parse, short
/// forms, and sessions with the fields that each line printed.
fn releases() -> Vec<(PathBuf, String)> {
    let files = std::fs::read_dir(RELEASES).expect("releases").map(|entry| entry.expect("an entry").path());
    let mut all: Vec<_> =
        files.map(|path| (path.clone(), std::fs::read_to_string(path).expect("text"))).collect();
    all.sort();
    assert!(!all.is_empty());
    all
}

/// Returns why the current parser rejects a command's flag, such as `register host -u --user <USER>`.
fn refusal(root: &clap::Command, words: &str) -> Option<String> {
    let mut command = root;
    for word in words.split(' ').take_while(|word| !word.starts_with(['-', '<'])) {
        let Some(next) = command.find_subcommand(word) else { return Some(format!("no {word}")) };
        command = next;
    }
    let takes_value = words.ends_with('>');
    for flag in words.split(' ').filter(|word| word.starts_with('-')) {
        let is_named = |argument: &&clap::Arg| match flag.strip_prefix("--") {
            Some(long) => {
                let aliases = argument.get_all_aliases().unwrap_or_default();
                argument.get_long() == Some(long) || aliases.contains(&long)
            }
            None => {
                let short = flag.chars().nth(1);
                let aliases = argument.get_all_short_aliases().unwrap_or_default();
                argument.get_short() == short || short.is_some_and(|short| aliases.contains(&short))
            }
        };
        let found = command.get_arguments().chain(root.get_arguments()).find(is_named);
        match found.map(|argument| argument.get_action().takes_values()) {
            None => return Some(format!("no {flag}")),
            Some(takes) if takes != takes_value => return Some(format!("{flag} takes a value: {takes}")),
            Some(_) => {}
        }
    }
    None
}

fn parses(root: &clap::Command, line: &str) -> bool {
    match root.clone().try_get_matches_from(shlex::split(line).unwrap_or_default()) {
        Ok(_) => true,
        Err(error) => !error.use_stderr(),
    }
}

#[test]
fn every_command_and_flag_of_the_last_release_is_accepted() {
    let mut refused = String::new();
    let root = dkc::cli::line();
    // A short form needs the names of the manual's examples.
    let registered = Loopback::registered(3);
    for (path, text) in releases() {
        for line in text.lines() {
            let reason = match line.split_once(' ') {
                Some(("command", words)) => refusal(&root, words),
                Some(("typed", words)) => (!parses(&root, words)).then(|| "it does not parse".to_owned()),
                Some(("short", words)) => (!passes_batch_check(registered.stage.inventory(), words))
                    .then(|| "it is not understood".to_owned()),
                _ => None,
            };
            if let Some(reason) = reason.filter(|_| !is_corrected(line.split_once(' ').expect("words").1)) {
                let _ = writeln!(refused, "{}: {line}: {reason}", path.display());
            }
        }
    }
    assert!(refused.is_empty(), "{refused}");
}

/// Collects the path of every field, such as `server.port`, and the path with its type, such as
/// `server.port:number`. A list has the fields of its elements.
fn fields(value: &Value, above: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                // The names of parameters and other keys that an operator chose are not guaranteed, but their
                // presence is.
                let path = if above.is_empty() { name.clone() } else { format!("{above}.{name}") };
                fields(value, &path, found);
                let kind = match value {
                    Value::Null => None,
                    Value::Bool(_) => Some("flag"),
                    Value::Number(_) => Some("number"),
                    Value::String(_) => Some("text"),
                    Value::Array(_) => Some("list"),
                    Value::Object(_) => Some("map"),
                };
                let path = path.replace(' ', "_");
                found.extend(kind.map(|kind| format!("{path}:{kind}")));
                found.insert(path);
            }
        }
        Value::Array(list) => list.iter().for_each(|value| fields(value, above, found)),
        _ => {}
    }
}

/// Returns the fields of the YAML or JSON documents in an output. Human-readable text has none.
fn printed_fields(output: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let is_data = |line: &str| line == "---" || line.starts_with(['{', '[']) && !line.starts_with("[exit ");
    let begin = output.lines().position(is_data);
    let Some(begin) = begin else { return found };
    let data: Vec<&str> = output.lines().skip(begin).take_while(|line| !line.starts_with("[exit ")).collect();
    let is_yaml = data[0] == "---";
    let documents: Vec<String> = match (is_yaml, data[0].starts_with('{') && data[0].ends_with('}')) {
        (true, _) => data.join("\n").split("---\n").map(str::to_owned).collect(),
        (false, true) => data.iter().map(|line| (*line).to_owned()).collect(),
        (false, false) => vec![data.join("\n")],
    };
    for document in documents.iter().filter(|document| !document.trim().is_empty()) {
        if let Ok(value) = serde_yaml::from_str::<Value>(document) {
            fields(&value, "", &mut found);
        }
    }
    found
}

fn run(stage: &Stage, line: &str) -> (i32, BTreeSet<String>) {
    let line = line.replace("<inventory>", &stage.inventory().display().to_string());
    let mut program = stage.program();
    if line.contains(';') {
        program.arg("-c").arg(&line)
    } else {
        program.args(shlex::split(&line).expect("words"))
    };
    let output = program.output().expect("the program runs");
    (output.status.code().unwrap_or(-1), printed_fields(&String::from_utf8_lossy(&output.stdout)))
}

/// Replays a session, in which each `> line` is followed by `= FIELD…`.
fn play(session: &str) -> String {
    let (stage, mut broken, mut line) = (Stage::empty(), String::new(), "");
    for text in session.lines() {
        match text.split_at(2.min(text.len())) {
            ("> ", typed) => line = typed,
            ("=" | "= ", want) => {
                let (status, printed) = run(&stage, line);
                let missing: Vec<&str> =
                    want.split_whitespace().filter(|field| !printed.contains(*field)).collect();
                if (status != 0 || !missing.is_empty()) && !is_corrected(line) {
                    let _ = writeln!(broken, "{line}: exit {status}; missing: {missing:?}");
                }
            }
            _ => {}
        }
    }
    broken
}

#[test]
fn sessions_of_the_last_release_keep_their_exit_statuses_and_output_fields() {
    let mut broken = String::new();
    for (path, text) in releases() {
        let sessions: Vec<&str> = text.split("\nsession ").skip(1).collect();
        assert!(!sessions.is_empty());
        let played: Vec<String> = std::thread::scope(|scope| {
            let halves = sessions.chunks(sessions.len().div_ceil(2).max(1));
            let running: Vec<_> = halves
                .map(|half| scope.spawn(|| half.iter().map(|one| play(one)).collect::<String>()))
                .collect();
            running.into_iter().map(|half| half.join().expect("played")).collect()
        });
        for line in played.iter().flat_map(|lines| lines.lines()) {
            let _ = writeln!(broken, "{}: {line}", path.display());
        }
    }
    assert!(broken.is_empty(), "{broken}");
}

/// The commands that describe a running cluster. The sessions of a release cannot show their output.
const OF_A_RUNNING_CLUSTER: [&str; 14] = [
    "status",
    "status --long",
    "status host",
    "check",
    "top --count 1",
    "metrics -n c0",
    "ring allstatus",
    "tls show",
    "token list",
    "list namespace",
    "data count",
    "backup list",
    "audit list",
    "history",
];
/// The file with the fields and types that those commands have printed so far.
const SHAPES: &str = "tests/shapes";

/// A field keeps its type forever. `UPDATE=1` adds new fields to the file, and never removes one. Fields that
/// are missing from an output are ignored, because many appear only in certain states.
#[test]
fn no_field_about_a_running_cluster_changes_its_type() {
    let loopback = Loopback::registered(1);
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{}", crate::support::shared::free_port()));
    loopback.deploy();
    loopback.ok("-y -c 'start cluster; start slave --id 0; data set k v; token issue; backup create'");
    let text = std::fs::read_to_string(SHAPES).unwrap_or_default();
    let mut known: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    for command in OF_A_RUNNING_CLUSTER {
        let printed =
            printed_fields(&String::from_utf8_lossy(&loopback.run(&format!("{command} -o json")).stdout));
        // The names of these fields are ids or digests, which differ from run to run.
        let is_named = |path: &str| {
            !path
                .split('.')
                .any(|name| name.len() >= 16 && name.contains(char::is_numeric) && !name.contains('_'))
        };
        let typed =
            printed.iter().filter_map(|field| field.rsplit_once(':')).filter(|(path, _)| is_named(path));
        let shapes: Vec<(String, &str)> =
            typed.map(|(path, kind)| (format!("{command}: {path}:"), kind)).collect();
        assert!(!shapes.is_empty(), "{command} printed no field");
        let before = known.clone();
        for (field, kind) in shapes {
            let kinds: Vec<&str> = before.iter().filter_map(|line| line.strip_prefix(&field)).collect();
            assert!(kinds.is_empty() || kinds.contains(&kind), "{field} was {kinds:?}, and is now {kind}");
            known.insert(field + kind);
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(SHAPES, known.into_iter().map(|line| line + "\n").collect::<String>())
            .expect("written");
    } else {
        assert!(text.contains("status host: facts.programs:map\n"), "{SHAPES} is incomplete");
    }
}

fn git(words: &[&str]) -> String {
    let output = Command::new("git").args(words).output().expect("git");
    assert!(output.status.success(), "{words:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Extracts the commands with their flags, and the examples, from a manual page.
fn of_page(page: &str, out: &mut String) {
    let plain = ["\\fB", "\\fR", "\\fI"].iter().fold(page.to_owned(), |text, mark| text.replace(mark, ""));
    let plain = plain.replace("\\-", "-").replace("\\*(Aq", "'");
    let (mut path, mut is_example, mut is_option) = (String::new(), false, false);
    for line in plain.lines() {
        if let Some(title) = line.strip_prefix(".TH DKC-") {
            path = title.split(' ').next().expect("a name").to_lowercase();
            let _ = writeln!(out, "command {path}");
        } else if let Some(title) = line.strip_prefix(".SH ") {
            is_example = title.contains("EXAMPLES");
            if let Some(command) = title.trim_matches('"').strip_prefix("DKC ") {
                path = command.to_lowercase();
                let _ = writeln!(out, "command {path}");
            }
        } else if is_option && line.starts_with('-') {
            // The text after the value's name is its default.
            let (flags, value) = line.split_once('<').map_or((line, ""), |(flags, rest)| (flags, rest));
            let value = value.split_once('>').map(|(name, _)| format!("<{}>", name.replace(' ', "_")));
            let flags = flags.split('[').next().unwrap_or_default().replace(", ", " ");
            let words = format!("command {path} {} {}", flags.trim(), value.unwrap_or_default());
            let _ = writeln!(out, "{}", words.trim_end());
        } else if is_example && line.starts_with("  ") {
            // Strip the trailing comment and the output redirection.
            let line = line.trim().split("  ").next().unwrap_or_default();
            let line = line.split(" > ").next().unwrap_or_default();
            let _ = writeln!(out, "typed {line}");
        }
        is_option = line == ".TP";
    }
}

/// The verbs that need only the local machine and finish at once.
const LOCAL: &[&str] = &["register", "unregister", "modify", "show", "list", "use", "undo", "history"];

/// Collects the commands that succeeded, each with the fields that it printed. A refused command guarantees
/// nothing.
fn of_transcript(name: &str, text: &str, out: &mut String) {
    let _ = writeln!(out, "\nsession {name}");
    for command in format!("\n{text}").split(&format!("\n{PROMPT}")).skip(1) {
        let (line, seen) = command.split_once('\n').unwrap_or((command, ""));
        let is_local = line.split(' ').next().is_some_and(|verb| LOCAL.contains(&verb));
        if is_local && !seen.lines().any(|line| line.starts_with("[exit ")) {
            let fields: String = printed_fields(seen).iter().map(|field| format!(" {field}")).collect();
            let _ = writeln!(out, "> {line}\n={fields}");
        }
    }
}

/// Writes the file for a published release.
#[test]
#[ignore = "runs only with RELEASE, and writes into the project; see the head of the file"]
fn write_the_compatibility_file_of_a_release() {
    let commit = std::env::var("RELEASE").expect("RELEASE=COMMIT names the release");
    let listed = git(&["ls-tree", "-r", "--name-only", &commit]);
    let text_of = |path: &str| git(&["show", &format!("{commit}:{path}")]);
    let mut out = String::new();
    for path in listed.lines().filter(|path| path.starts_with("man/dkc-")) {
        of_page(&text_of(path), &mut out);
    }
    let root = dkc::cli::line();
    let is_page = |path: &&str| path.starts_with("docs/src/") && path.ends_with(".md");
    for path in listed.lines().filter(is_page).filter(|path| !path.contains("reference")) {
        for line in text_of(path).lines().filter_map(|line| line.strip_prefix(PROMPT)) {
            let _ = writeln!(out, "{} {line}", if parses(&root, line) { "typed" } else { "short" });
        }
    }
    // List each command only once.
    let mut known = BTreeSet::new();
    let mut out: String =
        out.lines().filter(|line| known.insert(line.to_owned())).map(|line| format!("{line}\n")).collect();
    let sessions = |path: &&str| {
        path.strip_prefix("tests/transcripts/")
            .is_some_and(|name| name.ends_with(".dkc") && !name.contains('/'))
    };
    for path in listed.lines().filter(sessions) {
        let name = path.rsplit('/').next().expect("a name").trim_end_matches(".dkc");
        of_transcript(name, &text_of(path), &mut out);
    }
    std::fs::create_dir_all(RELEASES).expect("a folder");
    std::fs::write(format!("{RELEASES}/{commit}"), out).expect("written");
}
