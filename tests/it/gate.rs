//! Tests the scripts that prepare and build the gate.

use std::collections::BTreeSet;
use std::process::Command;

use crate::support::Ran;

/// Compiles a crate as cargo does in the gate.
fn compile(source: &str, kind: &str) -> Ran {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("lib.rs");
    std::fs::write(&file, source).unwrap();
    let mut compiler = Command::new("tests/rustc");
    compiler.env("DKC_LINTS", "yes").env("CARGO_CRATE_NAME", "sample");
    compiler.env("CARGO_PKG_NAME", "sample").args(["rustc", "--emit=metadata"]).args(kind.split(' '));
    Ran::of(
        format!("{kind}: {source}"),
        &compiler.arg("--out-dir").arg(directory.path()).arg(file).output().unwrap(),
    )
}

#[test]
#[ignore = "needs Clippy"]
fn a_warning_of_the_compiler_of_clippy_or_of_rustdoc_fails_the_build() {
    const NEEDLESS_RETURN: &str = "pub fn one() -> u8 { return 1; }";
    for (kind, source, message) in [
        ("--crate-type lib", "fn unused() {}", "never used"),
        ("--test", "/// [`Missing`]\npub fn one() {}", "unresolved link"),
        ("--test", NEEDLESS_RETURN, "needless_return"),
        ("--crate-type lib --cfg feature=\"simulation\"", NEEDLESS_RETURN, "needless_return"),
    ] {
        compile("pub fn one() {}", kind).ok();
        assert_ne!(compile(source, kind).says(message).status, 0);
    }
}

#[test]
#[ignore = "needs root"]
fn installing_packages_keeps_the_service_policy_of_the_machine() {
    // An empty /usr/sbin hides the real policy, and holds an apt-get that only asks the policy.
    let script = r#"mount -t tmpfs tmpfs /usr/sbin; lab=$PWD/tests/lab/lab; cd /usr/sbin; PATH=$PWD:$PATH
        echo 'case $* in *install*) policy-rc.d; echo $?; exit $RESULT ;; esac' > apt-get; chmod +x apt-get
        ln -s /bin/false dpkg-query
        RESULT=0 "$lab" packages; test ! -e policy-rc.d
        echo own > policy-rc.d
        RESULT=0 "$lab" packages; cat policy-rc.d*
        RESULT=1 "$lab" packages || cat policy-rc.d*"#;
    let output = Command::new("unshare").args(["--mount", "sh", "-ec", script]).output().unwrap();
    Ran::of("lab packages".into(), &output).ok().prints("101\n101\nown\n101\nown");
}

#[test]
fn the_trial_on_a_bare_system_finds_the_two_commands_of_the_readme() {
    let output = Command::new("tests/bare").arg("commands").output().unwrap();
    Ran::of("tests/bare commands".into(), &output).ok().prints("cargo dkc playground\ntests/run");
}

/// The gate would leave out a test with any other reason, so a new one must be a decision.
#[test]
fn every_ignored_test_runs_in_the_gate_or_is_a_tool() {
    const TOOLS: [&str; 6] = [
        "a measurement",
        "a search",
        "runs only ",
        "takes minutes for each seed",
        "the child process",
        "writes into the project",
    ];
    let listed = String::from_utf8(Command::new("tests/ignored").output().unwrap().stdout).unwrap();
    assert!(listed.contains("installing_packages_keeps_the_service_policy_of_the_machine needs root\n"));
    for line in listed.lines() {
        let (_, reason) = line.split_once(' ').unwrap();
        assert!(reason.starts_with("needs ") || TOOLS.iter().any(|tool| reason.starts_with(tool)), "{line}");
    }
}

/// A package whose features differ is compiled again for the tests, and so is everything that depends on it.
#[test]
fn the_playground_and_the_tests_enable_the_same_features() {
    let packages = |selection: &str| {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args("tree --offline --locked --features testing --prefix none --format {p}{f}".split(' '));
        let listed = Ran::of(selection.into(), &cargo.args(selection.split(' ')).output().unwrap()).ok();
        BTreeSet::from_iter(listed.stdout.lines().map(|line| line.trim_end_matches(" (*)").to_owned()))
    };
    let (of_playground, of_tests) = (packages("--package dkc --edges no-dev"), packages("--workspace"));
    assert!(of_playground.len() > 100, "{of_playground:?}");
    let different = Vec::from_iter(of_playground.difference(&of_tests));
    assert!(different.is_empty(), "extend the feature `testing` in Cargo.toml for {different:?}");
}

fn bash(script: &str) -> Ran {
    Ran::of(script.into(), &Command::new("bash").args(["-euc", script]).output().unwrap())
}

#[test]
#[ignore = "needs root"]
fn the_bare_root_hides_the_programs_that_the_gate_installs() {
    let found =
        "bash -c 'for name in cc kill python3 ssh rustfmt; do ! type -P $name >&2 || echo $name; done'";
    bash(&format!("tests/root {found}")).ok().prints("cc\nkill\npython3\nssh\nrustfmt");
    bash(&format!("tests/root --bare {found}")).ok().prints("cc");
}

#[test]
fn the_summary_names_a_phase_that_exceeds_its_budget() {
    let summary = |excess_s: u32| {
        let logs = tempfile::tempdir().unwrap();
        let record = format!("record 'share hosts' $((BUDGETS[share] + {excess_s})) ok");
        bash(&format!("LOGS='{}'; . tests/phases; {record}; summary", logs.path().display())).ok()
    };
    summary(0).says("share hosts").never_says("OVER").never_says("over its budget");
    summary(1).says("OVER its budget").says("A phase is over its budget");
}

#[test]
fn the_commit_chooses_a_share_and_an_unknown_share_is_refused() {
    bash("tests/shares | grep -x \"$(tests/shares chosen)\"").ok();
    bash("tests/gate share host").exits(1).says("there is no share 'host'").says("hosts");
}
