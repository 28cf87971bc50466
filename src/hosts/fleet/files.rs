//! Writes files atomically on a host, and uploads the program.
//!
//! *Invariant:* a file gets its final name only after it is complete, synced and verified by digest on the
//! host. A lost connection leaves `NAME.part-OPERATION.PID`, which the next attempt removes.

use std::time::Duration;

use dkc_platform::remote_file::WRITE;
use dkc_platform::with_digest;

use super::digest::digest_of;
use super::program::Program;
use super::{Host, HostError, Input, OnBytes, STEP_LIMIT, Script};

/// How long a program upload may make no progress. SSH buffers some megabytes, whose transfer is not visible.
const UPLOAD_STALL_MAX: Duration = Duration::from_secs(600);
/// Ends the upload's script on a host that never notices the loss of its connection.
const UPLOAD_LIMIT: Duration = Duration::from_hours(7 * 24);
/// Exit status of our scripts if a file changed since the plan was made.
const STATUS_CHANGED: i32 = 66;

const HAS_PROGRAM: &str = with_digest!(include_str!("scripts/has_program.sh"));
const UPLOAD: &str = with_digest!(include_str!("scripts/upload.sh"));

/// The expected content before a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedContent<'a> {
    Anything,
    Nothing,
    Digest(&'a str),
}

pub struct NewFile<'a> {
    /// The node's directory. The file is written as the user that owns this directory.
    pub dir: &'a str,
    pub path: &'a str,
    pub bytes: &'a [u8],
    pub mode: u32,
    pub operation: &'a str,
    pub replaces: ExpectedContent<'a>,
}

impl Host {
    /// Writes the file atomically. A file that already has the new text counts as written.
    pub async fn write_file(&self, file: NewFile<'_>) -> Result<(), HostError> {
        let (mode, digest) = (format!("{:o}", file.mode), digest_of(file.bytes));
        let replaces = match file.replaces {
            ExpectedContent::Anything => "*",
            ExpectedContent::Nothing => "-",
            ExpectedContent::Digest(digest) => digest,
        };
        let arguments = [file.path, file.operation, &mode, &digest, replaces];
        let input = Input::Bytes(file.bytes);
        let script = Script { input, ..Script::new("write file", WRITE, &arguments, STEP_LIMIT) };
        let output = self.run_as_owner(file.dir, script).await?;
        match output.status {
            0 => Ok(()),
            STATUS_CHANGED => {
                Err(HostError::Changed { host: self.address().clone(), path: file.path.to_owned() })
            }
            status => Err(self.script_error("write file", status, &output.stderr)),
        }
    }

    /// Sends the program to `<dir>/<name>` unless it is present. Returns whether it was sent.
    pub(crate) async fn upload_program(
        &self,
        upload: Upload<'_>,
        on_bytes: OnBytes<'_>,
    ) -> Result<bool, HostError> {
        let target = format!("{}/{}", upload.dir, upload.name);
        let arguments = [target.as_str(), &upload.program.digest];
        let present =
            self.must(Script::new("check for the program", HAS_PROGRAM, &arguments, STEP_LIMIT)).await?;
        let unpack = match present.text().trim() {
            "present" => return Ok(false),
            // Compression is not worthwhile for a copy on the same machine.
            "gzip -dc" if !self.is_local() && upload.program.should_gzip_upload() => "gzip -dc",
            _ => "cat",
        };
        let bytes = upload.program.bytes.len().to_string();
        let input = match unpack {
            "cat" => &upload.program.bytes,
            _ => upload.program.packed(),
        };
        let (what, advanced) = ("program upload", tokio::sync::Notify::new());
        let on_bytes = &|sent, total| {
            advanced.notify_one();
            on_bytes(sent, total);
        };
        let stalled =
            async { while tokio::time::timeout(UPLOAD_STALL_MAX, advanced.notified()).await.is_ok() {} };
        let script = Script {
            what,
            text: UPLOAD,
            arguments: &[upload.dir, upload.name, upload.operation, &upload.program.digest, &bytes, unpack],
            input: Input::Pieces { bytes: input, on_bytes },
            limit: UPLOAD_LIMIT,
        };
        tokio::select! {
            uploaded = self.must(script) => uploaded.map(|_| true),
            () = stalled => {
                Err(HostError::TooSlow { host: self.address().clone(), what, limit_s: UPLOAD_STALL_MAX.as_secs() })
            }
        }
    }

    pub(crate) fn script_error(&self, what: &'static str, status: i32, stderr: &[u8]) -> HostError {
        let stderr = String::from_utf8_lossy(stderr).into_owned();
        HostError::Failed { host: self.address().clone(), what, status, stderr }
    }
}

pub struct Upload<'a> {
    pub program: &'a Program,
    pub dir: &'a str,
    pub name: &'a str,
    pub operation: &'a str,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::hosts::fleet::local::LocalHost;

    fn host() -> Host {
        Host::Local(Arc::new(LocalHost::new("127.0.0.1".parse().unwrap())))
    }

    /// The script of a killed shell is still running. It starts to write just before the script of the
    /// resumed shell renames its file.
    #[test]
    fn a_script_that_a_killed_shell_left_behind_corrupts_no_file() {
        let text = "#!/bin/sh\n";
        let (digest, race) = (
            digest_of(text.as_bytes()),
            r#"script=$1 text=$2; shift 2
            until_there() { n=0; until [ -e "$1" ]; do n=$((n + 1)); [ $n -lt 3000 ] || exit 9; sleep 0.01; done; }
            stops='stop() { touch "$1"; n=0; until [ -e "$2" ] || [ $n -ge 3000 ]; do n=$((n + 1)); sleep 0.01; done; }'
            : > "at/f.part-op-1.99999999"
            printf %s "$text" | sh -c "$stops; sync() { stop syncs go; }; $script" dkc "$@" & resumed=$!
            until_there syncs
            sh -c "$stops; cat() { stop reads end; }; $script" dkc "$@" 2>/dev/null & left=$!
            until_there reads; touch go; wait $resumed; status=$?
            touch end; wait $left; exit $status"#,
        );
        let write = ["at/f", "op-1", "600", &digest, "*"];
        let upload = ["./at", "f", "op-1", &digest, "10", "cat"];
        for (script, arguments) in [(WRITE, &write[..]), (UPLOAD, &upload[..])] {
            let dir = tempfile::tempdir().unwrap();
            let at = dir.path().join("at");
            std::fs::create_dir(&at).unwrap();
            let mut shell = std::process::Command::new("sh");
            shell.current_dir(dir.path()).args(["-c", race, "race", script, text]).args(arguments);
            assert!(shell.status().unwrap().success(), "{arguments:?}");
            assert_eq!(std::fs::read_to_string(at.join("f")).unwrap(), text, "{arguments:?}");
            assert_eq!(std::fs::read_dir(&at).unwrap().count(), 1, "what dead scripts have left is removed");
        }
    }

    #[tokio::test]
    async fn a_file_is_written_atomically_and_only_over_the_content_that_the_plan_expects() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.yaml").display().to_string();
        let host = host();
        let check = async |text: &str, replaces: ExpectedContent<'_>, want: Result<(), &str>| {
            let file = NewFile {
                dir: dir.path().to_str().unwrap(),
                path: &path,
                bytes: text.as_bytes(),
                mode: 0o600,
                operation: "op-1",
                replaces,
            };
            let actual = host.write_file(file).await.map_err(|error| error.to_string());
            let want = want.map_err(|end| format!("{path} on 127.0.0.1 {end}"));
            assert_eq!(actual, want);
        };
        let changed = Err("has changed since the plan was made");
        let (one, other) = (digest_of(b"one"), digest_of(b"other"));
        check("one", ExpectedContent::Digest(&other), changed).await;
        check("one", ExpectedContent::Nothing, Ok(())).await;
        check("one", ExpectedContent::Nothing, Ok(())).await;
        check("two", ExpectedContent::Nothing, changed).await;
        check("two", ExpectedContent::Digest(&one), Ok(())).await;
        check("three", ExpectedContent::Anything, Ok(())).await;
        assert_eq!(std::fs::read(&path).unwrap(), b"three");
        let names: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["node.yaml"]);
    }

    #[tokio::test]
    async fn a_program_is_sent_once() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        std::fs::write(&source, "#!/bin/sh\necho hello\n").unwrap();
        let program = Program::read(&source).unwrap();
        let bin = dir.path().join("bin").join(program.short_digest()).display().to_string();
        for want in [true, false] {
            let upload = Upload { program: &program, dir: &bin, name: "dkc", operation: "op-1" };
            assert_eq!(host().upload_program(upload, &|_, _| {}).await.unwrap(), want);
        }
        let output = std::process::Command::new(format!("{bin}/dkc")).output().unwrap();
        assert_eq!(output.stdout, b"hello\n");
    }

    #[tokio::test]
    async fn a_hanging_step_ends_at_its_timeout() {
        let limit = Duration::from_millis(50);
        let script = Script { what: "nap", text: "sleep 60", arguments: &[], input: Input::Nothing, limit };
        let error = host().run(script).await.unwrap_err();
        assert_eq!(error.to_string(), "nap on 127.0.0.1 did not finish within 0 s");
    }
}
