//! Checks that no crate offers its items to other programs, and that `tests/types` notices a changed item.
//! The gate runs that script on the workspace.

use std::path::Path;
use std::process::Command;

use crate::import_cycles::roots;
use crate::support::Ran;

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
        // Such a sentence would be wrong as soon as the next release is made.
        assert!(!text.contains("are stable"), "{} limits its promise to some items", root.display());
    }
}

/// Compiles one version of the sample crates as those of a release, and runs `tests/types` on them.
fn check_samples(folder: &Path, version: &str, options: &[&str]) -> Ran {
    let mut messages = String::new();
    let metadata = |name: &str| format!("{}/lib{name}-{version}.rmeta", folder.display());
    for name in ["sample_base", "sample"] {
        let mut compiler = Command::new("tests/rustc");
        compiler.env("DKC_LINTS", "released").env("CARGO_CRATE_NAME", name);
        compiler.env("CARGO_PKG_NAME", name).args(["rustc", "--emit=metadata", "--crate-type", "lib"]);
        compiler.args(["--crate-name", name]);
        compiler.args(["--edition=2024", "--cfg", version, "-C"]).arg(format!("extra-filename=-{version}"));
        compiler.arg("--out-dir").arg(folder).arg(format!("tests/types.d/{name}.rs"));
        if name == "sample" {
            compiler.arg("--extern").arg(format!("sample_base={}", metadata("sample_base")));
        }
        Ran::of(format!("compile {name}"), &compiler.output().unwrap()).ok();
        let message = serde_json::json!({
            "reason": "compiler-artifact",
            "package_id": format!("path+file:///{name}"),
            "target": { "kind": ["lib"] },
            "profile": { "test": false },
            "filenames": [metadata(name)],
        });
        messages.push_str(&format!("{message}\n"));
    }
    std::fs::write(folder.join("messages"), messages).unwrap();
    check_build(folder, options)
}

fn check_build(folder: &Path, options: &[&str]) -> Ran {
    let mut script = Command::new("tests/types");
    script.arg("--built").arg(folder.join("messages")).arg("--baseline").arg(folder.join("released"));
    Ran::of("tests/types".to_owned(), &script.args(options).output().unwrap())
}

#[test]
#[ignore = "needs Clippy and Python"]
fn released_items_may_move_but_not_change() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    check_samples(folder, "released", &["--record"]).ok();
    check_build(folder, &[]).ok();
    check_samples(folder, "moved", &[]).ok();

    let mut broken = check_samples(folder, "broken", &[]);
    for message in [
        "sample::Limits has lost or changed: field bytes: u32",
        "sample::Limits has gained: field keys: u8",
        "sample::Limits has lost or changed: is Clone",
        "sample::Limits has lost or changed: method fits(&Self, u32) -> bool",
        "sample::Limits has lost or changed: field id: Id",
        "sample::Handle has lost or changed: is Send",
        "sample::Point has lost or changed: exhaustive ()",
        "sample::State has gained: variant Paused",
        "sample::State has lost or changed: variant Stopped{code: u8}",
        "sample::Store has gained: required remove",
        "sample::LIMIT has lost or changed: const: u32",
        "sample::parse() has lost or changed: fn(&str) -> Result<u8, State>",
        "sample::removed() is missing",
        "sample::NewChoice is new and cannot grow",
        "sample::NewRecord is new and cannot grow",
        "Receipt has lost or changed: field number: u8",
    ] {
        broken = broken.says(message);
    }
    assert_ne!(broken.status, 0);

    // The check fails if it has nothing to compare.
    std::fs::write(folder.join("released"), "").unwrap();
    assert_ne!(check_build(folder, &[]).says("lists no items").status, 0);
    std::fs::remove_file(folder.join("libsample-broken.json")).unwrap();
    assert_ne!(check_build(folder, &[]).says("has not written").status, 0);
    std::fs::write(folder.join("messages"), "").unwrap();
    assert_ne!(check_build(folder, &[]).says("no library").status, 0);
}
