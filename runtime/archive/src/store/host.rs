//! Implements a [`Store`] in a directory on another host, with one shell script for each operation.
//!
//! *Invariant:* a file that a broken connection left incomplete is never treated as complete.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout};
use std::sync::OnceLock;

use sha2::{Digest as _, Sha256};

use super::super::ArchiveError;
use super::gate::Verb;
use super::ssh::{Login, Ssh};
use super::{NewFile, Store, join_path};

pub(crate) struct HostStore {
    /// `[USER@]HOST[:PORT]`
    host: String,
    dir: PathBuf,
    shown: PathBuf,
    login: OnceLock<Login>,
}

impl HostStore {
    pub(crate) fn new(host: &str, dir: &Path, shown: &Path) -> HostStore {
        HostStore { host: host.into(), dir: dir.into(), shown: shown.into(), login: OnceLock::new() }
    }

    fn start(&self, verb: Verb, file: &str, more: &[&str]) -> io::Result<Ssh> {
        self.login.get_or_init(|| Login::of(&self.host)).start_verb(verb, &join_path(&self.dir, file), more)
    }

    fn run(&self, verb: Verb, file: &str, more: &[&str], input: &[u8]) -> io::Result<String> {
        output_of(self.start(verb, file, more)?, input)
    }
}

/// Lets a script run to completion, and returns its standard output.
fn output_of(mut ssh: Ssh, input: &[u8]) -> io::Result<String> {
    // If the write fails, the script's error message explains why, so it is reported first.
    let written = ssh.0.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input));
    ssh.skip_greeting()?;
    let mut output = String::new();
    let read = ssh.0.stdout.take().map_or(Ok(0), |mut stdout| stdout.read_to_string(&mut output));
    ssh.wait_for_exit().and(written).and(read).map(|_| output)
}

/// Runs a script on `[USER@]HOST[:PORT]` with the login of a backup location, and returns its output.
pub fn run_on_host(host: &str, script: &str, arguments: &[String]) -> io::Result<String> {
    output_of(
        Login::of(host).start_script(script, &Vec::from_iter(arguments.iter().map(String::as_str)))?,
        b"",
    )
}

struct RemoteFile {
    ssh: Ssh,
    from: BufReader<ChildStdout>,
}

impl Read for RemoteFile {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(bytes)?;
        if read == 0 && !bytes.is_empty() {
            self.ssh.wait_for_exit()?;
        }
        Ok(read)
    }
}

struct NewRemoteFile {
    ssh: Ssh,
    to: Option<ChildStdin>,
}

impl Write for NewRemoteFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.as_mut().map_or(Ok(0), |to| to.write(bytes));
        // Prefer the host's error message to "broken pipe".
        written.or_else(|error| self.ssh.wait_for_exit().and(Err(error)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for NewRemoteFile {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        drop(self.to.take());
        self.ssh.skip_greeting()?;
        self.ssh.wait_for_exit()
    }
}

impl Store for HostStore {
    fn path(&self, file: &str) -> PathBuf {
        join_path(&self.shown, file)
    }

    fn read(&self, file: &str) -> Result<Option<Box<dyn Read + Send>>, ArchiveError> {
        let open = || -> io::Result<Option<Box<dyn Read + Send>>> {
            let mut ssh = self.start(Verb::Read, file, &[])?;
            drop(ssh.0.stdin.take());
            ssh.skip_greeting()?;
            let stdout = ssh.0.stdout.take().ok_or_else(|| io::Error::other("ssh has no output"))?;
            let (mut from, mut exists_line) = (BufReader::new(stdout), String::new());
            from.read_line(&mut exists_line)?;
            match exists_line.as_str() {
                "yes\n" => Ok(Some(Box::new(RemoteFile { ssh, from }))),
                "no\n" => ssh.wait_for_exit().map(|()| None),
                other => {
                    ssh.wait_for_exit()?;
                    Err(io::Error::other(format!("unexpected answer: {other:?}")))
                }
            }
        };
        open().map_err(ArchiveError::file("read", &self.path(file)))
    }

    fn create(&self, file: &str) -> Result<Box<dyn NewFile>, ArchiveError> {
        let mut ssh =
            self.start(Verb::Create, file, &[]).map_err(ArchiveError::file("create", &self.path(file)))?;
        let to = ssh.0.stdin.take();
        Ok(Box::new(NewRemoteFile { ssh, to }))
    }

    fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        let digest = hex::encode(Sha256::digest(bytes));
        let written = self.run(Verb::Replace, file, &[digest.as_str()], bytes);
        written.map(drop).map_err(ArchiveError::file("write", &self.path(file)))
    }

    fn sizes(&self) -> Result<Vec<(String, Option<u64>)>, ArchiveError> {
        let lines = self.run(Verb::Sizes, "", &[], b"").map_err(ArchiveError::file("list", &self.shown))?;
        let files = lines.lines().filter_map(|line| line.trim_start().split_once(' '));
        Ok(files.map(|(bytes, name)| (name.to_owned(), bytes.parse().ok())).collect())
    }

    fn names(&self) -> Result<Vec<String>, ArchiveError> {
        let names = self.run(Verb::Names, "", &[], b"").map_err(ArchiveError::file("list", &self.shown))?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    fn remove(&self, file: &str) -> Result<(), ArchiveError> {
        let removed = self.run(Verb::Remove, file, &[], b"");
        removed.map(drop).map_err(ArchiveError::file("remove", &self.path(file)))
    }

    fn sync(&self) -> Result<(), ArchiveError> {
        self.run(Verb::Sync, "", &[], b"").map(drop).map_err(ArchiveError::file("sync", &self.shown))
    }
}
