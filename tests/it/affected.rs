//! `tests/affected` chooses the tests for `tests/gate changed`.

use std::io::Write;
use std::process::{Command, Stdio};

fn chosen_for(path: &str) -> String {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/affected"));
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    writeln!(script.stdin.take().unwrap(), "{path}").unwrap();
    let output = script.wait_with_output().unwrap();
    assert!(output.status.success(), "{path}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_changed_file_selects_its_dependents_its_subjects_tests_and_the_simulation() {
    let cases = [
        ("runtime/server/src/standby/orders.rs", &["rdeps(dkc-server)", "standbys?|orders?"][..], true),
        ("runtime/kv/src/deleted/file.rs", &["rdeps(dkc-kv)"], true),
        ("runtime/slave/src/lib.rs", &["rdeps(dkc-slave)", "slaves?"], false),
        ("src/commands/tls.rs", &["rdeps(dkc)", "tls?"], false),
        ("tests/it/backup/point_in_time.rs", &["(point_in_time)::"], false),
        ("docs/src/glossary.md", &["(book|wording)::"], false),
    ];
    for (path, filters, is_simulated) in cases {
        let chosen = chosen_for(path);
        assert!(filters.iter().all(|filter| chosen.contains(filter)), "{path}: {chosen}");
        assert_eq!(chosen.lines().any(|line| line == "simulation"), is_simulated, "{path}");
    }
    assert_eq!(chosen_for("LICENSE"), "");
}
