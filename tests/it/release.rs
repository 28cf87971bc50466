//! Tests that a release cannot be built with features that are meant only for tests.

use std::process::Command;

/// Returns the compiler's messages for the daemon's sources with the feature `simulation`. The dependencies
/// are missing, so the compiler can evaluate only the check that forbids the build.
fn compiler_output(debug_assertions: &str) -> String {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/runtime/platform/src/lib.rs");
    let place = tempfile::tempdir().expect("a folder");
    let output = Command::new("rustc")
        .args(["--edition", "2024", "--crate-type", "lib", "--emit", "metadata", "--out-dir"])
        .arg(place.path())
        .args([
            "--cfg",
            "feature=\"simulation\"",
            "-C",
            &format!("debug-assertions={debug_assertions}"),
            source,
        ])
        .output()
        .expect("a compiler is here");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn the_simulation_feature_does_not_compile_in_a_release_build() {
    let forbidden = "the feature `simulation` is for tests only";
    assert!(compiler_output("off").contains(forbidden));
    assert!(!compiler_output("on").contains(forbidden));
}
