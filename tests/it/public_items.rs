//! Checks that no crate offers its new items to other programs. Whatever a release offers must work forever.

use std::path::Path;

use crate::import_cycles::roots;

#[test]
fn every_crate_says_that_it_is_internal_and_hides_its_items() {
    let roots = roots(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(roots.len() > 15, "{roots:?}");
    // `dkc-core` has only the paths of earlier releases.
    for root in roots.iter().filter(|root| !root.ends_with("core/src/lib.rs")) {
        let text = std::fs::read_to_string(root).unwrap();
        for line in [
            "//! This crate is not meant for other programs.",
            "#![cfg_attr(all(doc, not(internal_docs)), doc(hidden))]",
        ] {
            assert!(text.contains(line), "{} lacks: {line}", root.display());
        }
    }
}

#[test]
fn released_types_keep_their_fields_and_variants() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/types");
    let output = std::process::Command::new(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
