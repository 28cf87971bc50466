//! Tests that the gate's build makes the checks of `tests/lint`.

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
