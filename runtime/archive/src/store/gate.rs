//! Limits the SSH key of a backup node to the files of backups in one directory.
//!
//! The key's entry in `authorized_keys` forces a script, the *gate*. The node then sends a request such as
//! `dkc-backups read /NAME/manifest.json` instead of a script, and the gate runs the script of that verb.

use std::path::{Path, PathBuf};

use dkc_platform::remote_file::WRITE;
use dkc_platform::with_digest;

use crate::login_shell::{OUTPUT_MARKER, quote};

/// On a backup node whose key has a gate, this variable names the gate's directory.
pub const SSH_GATE_VARIABLE: &str = "DKC_BACKUP_SSH_GATE";

const MAKE_PARENT: &str = include_str!("scripts/make_parent.sh");

/// The operations on a file or directory, which is the first argument of each script.
#[derive(Debug, Clone, Copy, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum Verb {
    /// Waits for the end of its input. A node of 0.5.0 keeps its connection open with it.
    Hold,
    /// Prints `yes` and the file's content, or `no` if it does not exist.
    Read,
    Create,
    /// Takes the digest of the new content as a second argument.
    Replace,
    Names,
    Sizes,
    /// Also removes the directory if that is then empty. This matches a bucket, which has no empty ones.
    Remove,
    Sync,
}

impl Verb {
    pub(crate) fn script(self) -> String {
        match self {
            Verb::Hold => "exec cat\n".to_owned(),
            Verb::Read => include_str!("scripts/read.sh").to_owned(),
            Verb::Create => [with_digest!(""), MAKE_PARENT, include_str!("scripts/create.sh")].concat(),
            Verb::Replace => [MAKE_PARENT, "set -- \"$1\" new \"$file_mode\" \"$2\" '*'\n", WRITE].concat(),
            Verb::Names => include_str!("scripts/names.sh").to_owned(),
            Verb::Sizes => include_str!("scripts/sizes.sh").to_owned(),
            Verb::Remove => include_str!("scripts/remove.sh").to_owned(),
            Verb::Sync => with_digest!(include_str!("scripts/sync.sh")).to_owned(),
        }
    }

    /// Returns the request for a path below the gate's directory `place`. The gate refuses any other path.
    pub(crate) fn request(self, place: &Path, path: &Path, more: &[&str]) -> String {
        let below = path.strip_prefix(place).unwrap_or(Path::new(".."));
        format!("dkc-backups {self} /{} {}", below.display(), more.join(" "))
    }
}

/// Returns the gate's directory, if this process runs on a backup node whose key has a gate.
pub(super) fn place() -> Option<PathBuf> {
    std::env::var_os(SSH_GATE_VARIABLE).map(PathBuf::from)
}

/// Returns the gate for the backups in a directory.
pub fn gate_script(place: &Path) -> String {
    use Verb::{Create, Hold, Names, Read, Remove, Replace, Sizes, Sync};
    let verbs = [Hold, Read, Create, Replace, Names, Sizes, Remove, Sync];
    let cases = verbs.map(|verb| format!("{verb})\n{};;\n", verb.script())).concat();
    let (place, checks) = (quote(&place.to_string_lossy()), include_str!("scripts/gate.sh"));
    format!("place={place}\n{checks}echo {OUTPUT_MARKER}\ncase $verb in\n{cases}*) refuse ;;\nesac\n")
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_gate_serves_the_files_of_backups_and_refuses_everything_else() {
        let home = tempfile::tempdir().unwrap();
        let place = home.path().join("it's here");
        let run = |request: &str| {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", &gate_script(&place)])
                .env("SSH_ORIGINAL_COMMAND", request)
                .stdin(Stdio::null());
            let output = shell.output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            (output.status.code().unwrap(), text.replace(OUTPUT_MARKER, "").trim().to_owned())
        };
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        for (verb, path, want) in [
            (Verb::Create, "b/00000-00000.jsonl.zst", ""),
            (Verb::Replace, "b/manifest.json", ""),
            (Verb::Sync, "b", ""),
            (Verb::Names, "", "b/"),
            (Verb::Remove, "b/00000-00000.jsonl.zst", ""),
            (Verb::Sizes, "b", "0 manifest.json"),
            (Verb::Read, "b/manifest.json", "yes"),
            (Verb::Hold, "", ""),
        ] {
            assert_eq!(
                run(&verb.request(&place, &place.join(path), &[empty])),
                (0, want.to_owned()),
                "{verb}"
            );
        }
        let outside = Verb::Read.request(&place, &home.path().join("b/manifest.json"), &[]);
        let others = [
            "names /..",
            "read /../manifest.json",
            "create /b/notes.txt",
            "remove /manifest.json",
            "run /b/a.idle",
        ];
        let others = others.map(|request| format!("dkc-backups {request}"));
        for request in others.iter().map(String::as_str).chain(["", "ls / /", &outside]) {
            assert_eq!(run(request), (77, String::new()), "{request}");
        }
    }
}
