//! Checks that the shell accepts files and variables as people save them. A text file must pass through
//! `dkc_base::saved_text`, and a variable must be among the names that `src/line/environment.rs` trims.

use std::fs;
use std::path::{Path, PathBuf};

const FOLDERS: [&str; 3] = ["src", "runtime/src", "runtime/archive/src"];
const RAW_READS: [&str; 3] = ["fs::read(", "fs::read_to_string(", " File::open("];
/// A conversion must follow its read within this many lines.
const LINES_TO_CONVERSION_MAX: usize = 15;

/// The sources that may read a file unconverted.
const EXEMPT: &[&str] = &[
    // Files that only programs write, and directories.
    "runtime/archive/src/audit/mod.rs",
    "runtime/archive/src/blocks.rs",
    "runtime/archive/src/from_redis/finished.rs",
    "runtime/archive/src/from_redis/state.rs",
    "runtime/archive/src/store/directory.rs",
    "runtime/archive/src/store/ssh.rs",
    "runtime/src/before_start/loading.rs",
    "runtime/src/before_start/mod.rs",
    "runtime/src/container/sidecar.rs",
    "runtime/src/host_size.rs",
    "runtime/src/join/key.rs",
    "runtime/src/start.rs",
    "src/commands/backup/prune/simulation.rs",
    "src/commands/backup/schedule/trial.rs",
    "src/commands/backup/systemd.rs",
    "src/commands/bench/own_slave.rs",
    "src/commands/join.rs",
    "src/commands/playground",
    "src/commands/prometheus.rs",
    "src/commands/repair/skip.rs",
    "src/commands/report/mod.rs",
    "src/line/grammar/bounds.rs",
    "src/execution/operation/journal.rs",
    "src/execution/operation/steps/certificates.rs",
    "src/local/store/audit.rs",
    "src/local/store/claims.rs",
    "src/hosts/fleet/builds.rs",
    "src/hosts/fleet/connection_test.rs",
    "src/hosts/fleet/master.rs",
    // Binary data.
    "runtime/archive/src/import/input.rs",
    "src/commands/authority.rs",
    "src/commands/data/values.rs",
    "src/hosts/fleet/copy.rs",
    "src/hosts/fleet/program.rs",
    "src/hosts/fleet/ssh.rs",
    // Files that must mean the same to Redis, to OpenSSH or to earlier releases.
    "runtime/src/container/redis_conf/mod.rs",
    "src/execution/passphrase.rs",
    "src/hosts/fleet/alias_case.rs",
    "src/hosts/fleet/jump.rs",
    // Another function of the file converts the text.
    "src/line/batch/pipe.rs",
    "src/local/store/files.rs",
];
/// The variables that a login or another program sets.
const SYSTEM_VARIABLES: [&str; 5] = ["HOME", "LESS", "SSH_ASKPASS_PROMPT", "SSH_CLIENT", "USER"];

/// Returns the Rust files below a path, without their tests.
pub fn sources(path: &Path) -> Vec<(PathBuf, String)> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|ending| ending != "rs") || path.to_string_lossy().contains("tests") {
        return Vec::new();
    }
    let text = fs::read_to_string(path).unwrap();
    vec![(path.to_owned(), text.split("mod tests {").next().unwrap().to_owned())]
}

fn has_unconverted_read(text: &str) -> bool {
    let text = text.replace("::File::", " File::").replace("(File::", " File::");
    let lines: Vec<&str> = text.lines().collect();
    (0..lines.len()).filter(|at| RAW_READS.iter().any(|read| lines[*at].contains(read))).any(|at| {
        !lines[at..].iter().take(LINES_TO_CONVERSION_MAX).any(|line| line.contains("saved_text::decode"))
    })
}

#[test]
fn text_files_and_variables_are_read_as_people_save_them() {
    assert!(has_unconverted_read("std::fs::File::open(path)"));
    assert!(!has_unconverted_read("fs::read(path).map(|bytes| saved_text::decode(&bytes))"));
    let (_, trimmed) = sources(Path::new("src/line/environment.rs")).remove(0);
    let mut faults = Vec::new();
    for (path, text) in FOLDERS.iter().flat_map(|folder| sources(Path::new(folder))) {
        if has_unconverted_read(&text) && !EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
            faults.push(format!("{}: use saved_text::decode, or add the file to EXEMPT", path.display()));
        }
        for rest in
            ["env::var(\"", "env::var_os(\"", " env = \""].iter().flat_map(|read| text.split(read).skip(1))
        {
            let name = rest.split('"').next().unwrap();
            let prefix = name.split_inclusive('_').next().unwrap();
            let is_trimmed = [name, prefix].iter().any(|word| trimmed.contains(&format!("\"{word}\"")));
            if !is_trimmed && !SYSTEM_VARIABLES.contains(&name) {
                faults.push(format!("{}: add {name} to src/line/environment.rs", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
