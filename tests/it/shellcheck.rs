//! Runs shellcheck on the scripts that dkc sends to hosts, and on the repository's own scripts. A script that
//! disables a check must give the reason in the same line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| !path.ends_with("target")).flat_map(|path| files_below(&path)).collect()
}

fn files_in(folders: &[&str]) -> impl Iterator<Item = PathBuf> {
    folders.iter().flat_map(|folder| files_below(Path::new(folder)))
}

fn check(option: &str, scripts: &[PathBuf]) {
    let output = Command::new("shellcheck").args(["--norc", option]).args(scripts).output();
    let output = output.expect("shellcheck, which tests/install installs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    for script in scripts {
        for line in fs::read_to_string(script).unwrap().lines() {
            let directive = line.trim_start().strip_prefix("# shellcheck disable=");
            assert!(directive.is_none_or(|it| it.contains(" # ")), "{}: no reason: {line}", script.display());
        }
    }
}

/// Hosts run these scripts with their `sh`, so they may use only POSIX syntax.
#[test]
#[ignore = "needs ShellCheck"]
fn the_scripts_of_the_product_pass_shellcheck() {
    let is_script = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "sh");
    let mut scripts: Vec<PathBuf> =
        files_in(&["src", "inventory/src", "runtime"]).filter(is_script).collect();
    assert!(scripts.len() > 40, "{scripts:?}");
    // The functions of these two macros are in no file.
    let folder = tempfile::tempdir().unwrap();
    let macros =
        [("with_root", dkc::with_root!("")), ("with_digest", dkc_platform::with_digest!(r#"echo "$part""#))];
    for (name, text) in macros {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        scripts.push(path);
    }
    check("--shell=sh", &scripts);
}

#[test]
#[ignore = "needs ShellCheck"]
fn the_scripts_for_testing_and_packaging_pass_shellcheck() {
    let is_script = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().next().is_some_and(|line| line.starts_with("#!") && line.ends_with("sh"))
    };
    let scripts: Vec<PathBuf> = files_in(&[".ci", "docs", "packaging", "tests"]).filter(is_script).collect();
    assert!(scripts.len() > 15, "{scripts:?}");
    check("--external-sources", &scripts);
}
