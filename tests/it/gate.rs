//! Tests the scripts that prepare and build the gate.

use std::process::Command;

use crate::support::Ran;

/// Compiles a crate as cargo does in the gate.
fn compile(source: &str, kind: &str) -> Ran {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("sample.rs");
    std::fs::write(&file, source).unwrap();
    let mut compiler = Command::new("tests/rustc-optimised");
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
        ("--crate-type lib", "/// [`Missing`]\npub fn one() {}", "unresolved link"),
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
    Ran::of("tests/bare commands".into(), &output)
        .ok()
        .prints("cargo run --profile quick -- playground\ntests/run");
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
