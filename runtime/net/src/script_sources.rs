//! Avoids sending the source of a script repeatedly on one connection. Both ends keep the same dictionary of
//! scripts (see `dkc_cluster::wire::sources`).

use std::borrow::Cow;

use bytes::BytesMut;
use dkc_cluster::wire::sources::{Dictionary, UnknownSource};
use dkc_cluster::wire::{Request, Run};
use dkc_kv::{Command, Write};
use parking_lot::Mutex;

/// One end's dictionary of scripts.
#[derive(Default)]
pub struct ScriptSources(Mutex<Dictionary>);

impl ScriptSources {
    fn dictionary_for(&self, command: &Command) -> Option<&Mutex<Dictionary>> {
        matches!(command, Command::Write(write) if write.has_script()).then_some(&self.0)
    }

    /// Appends the body of a request, without the script sources that the server already has.
    pub fn encode(&self, request: &Request, out: &mut BytesMut) {
        self.without_known_sources(request).encode(out);
    }

    /// Appends the body of a run, without the script sources that the server already has.
    pub fn encode_run<'r>(
        &self,
        first: &Request,
        followers: impl Iterator<Item = &'r Request>,
        out: &mut BytesMut,
    ) {
        let first = self.without_known_sources(first);
        let followers: Vec<_> = followers.map(|request| self.without_known_sources(request)).collect();
        Run::encode(&first, followers.iter().map(Cow::as_ref), out);
    }

    fn without_known_sources<'r>(&self, request: &'r Request) -> Cow<'r, Request> {
        let Some(dictionary) = self.dictionary_for(&request.command) else { return Cow::Borrowed(request) };
        let mut request = request.clone();
        dictionary.lock().strip(&mut request.command);
        Cow::Owned(request)
    }

    /// Puts the script sources back into a command. The server must call this for every request in the order
    /// of arrival, even if it then refuses the request.
    pub fn restore(&self, command: &mut Command) -> Result<(), UnknownSource> {
        self.dictionary_for(command).map_or(Ok(()), |dictionary| dictionary.lock().restore(command))
    }

    /// Puts the script sources back into every write of a run. Writes that the server will refuse are
    /// included, so that both dictionaries stay equal.
    pub fn restore_run(&self, mut run: Run) -> Result<Run, UnknownSource> {
        if !run.writes.iter().any(|(_, write)| write.has_script()) {
            return Ok(run);
        }
        let restore = |(sequence, write): (u64, Write)| {
            let mut command = Command::Write(write);
            self.restore(&mut command)?;
            let Command::Write(write) = command else { unreachable!("it came from a write") };
            Ok((sequence, write))
        };
        run.writes = run.writes.into_iter().map(restore).collect::<Result<_, UnknownSource>>()?;
        Ok(run)
    }
}
