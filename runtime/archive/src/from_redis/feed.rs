//! Receives the replication stream of one primary, as a replica does: after `PSYNC` comes a status line, then
//! possibly a snapshot, and then commands.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dkc_base::ids::NodeAddress;
use dkc_kv::rdb::file::{SaveFile, SavedKey};
use dkc_resp::reply::spoken;

use super::interface::{MigrateError, Options, Shell};
use super::link::{Link, READ_BYTES, SILENCE_MAX, refusal};
use super::spool::{Spool, SpoolReader};
use super::state::Position;
use crate::import::aof::{Command, Commands};

/// The time between two `REPLCONF ACK` commands. After it has sent a snapshot, a primary waits for one before
/// it sends any commands.
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LINE_MAX_BYTES: u64 = 1024;
/// The length of the marker that ends a snapshot of unknown size.
const END_MARKER_BYTES: usize = 40;

/// The primary's answer to `PSYNC`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SyncKind {
    /// A snapshot follows.
    Full,
    /// The stream continues at the requested position.
    Continued,
    /// The primary accepts no replica, for this reason.
    Refused(String),
}

pub(crate) struct Feed {
    address: NodeAddress,
    spool: Arc<Spool>,
    commands: Commands<BufReader<SpoolReader>>,
    /// The position at which `commands` began.
    start: Position,
    /// The database that the stream has selected.
    pub database: u64,
    /// Whether the primary has accepted `PSYNC`, and so expects acknowledgements.
    is_accepted: Arc<AtomicBool>,
}

impl Feed {
    /// Asks for the stream after `position`, or for a snapshot. [`Feed::sync_kind`] reads the answer.
    pub(crate) fn request(
        address: &NodeAddress,
        options: &Options,
        position: Option<&Position>,
    ) -> Result<Feed, MigrateError> {
        let mut link = Link::open(address, options)?;
        // A server that refuses these also refuses `PSYNC`, or needs none of them. Valkey sends expiring hash
        // fields only to a replica that reports version 9.
        link.request(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        link.request(&[b"REPLCONF", b"version", b"9.0.0"])?;
        let start =
            position.cloned().unwrap_or(Position { replication_id: "?".into(), offset: 0, database: 0 });
        let next = position.map_or("-1".into(), |position| (position.offset + 1).to_string());
        let directory = options.state_file.parent().unwrap_or(Path::new("."));
        let spool = Spool::create(directory).map_err(|error| {
            MigrateError::Refused(format!("cannot write in {}: {error}", directory.display()))
        })?;
        link.send(&dkc_resp::command(&[b"PSYNC", start.replication_id.as_bytes(), next.as_bytes()]))?;
        let is_accepted = Arc::new(AtomicBool::new(false));
        std::thread::spawn({
            let (spool, is_accepted) = (spool.clone(), is_accepted.clone());
            move || {
                spool.end(
                    spool_stream(link, &spool, &is_accepted).err().unwrap_or("the server is silent".into()),
                )
            }
        });
        let commands = Commands::new(BufReader::with_capacity(READ_BYTES, SpoolReader(spool.clone())), 0);
        Ok(Feed { address: address.clone(), spool, commands, database: start.database, start, is_accepted })
    }

    /// Describes a failed read. It is temporary if the connection has ended.
    fn read_error(&self, reason: impl std::fmt::Display) -> MigrateError {
        let end_reason = self.spool.end_reason();
        if let Some(failure) = self.spool.failure() {
            return failure;
        }
        match end_reason {
            Some(reason) => {
                MigrateError::Temporary(format!("the replication from {} has ended: {reason}", self.address))
            }
            None => MigrateError::Refused(format!(
                "cannot read the replication stream of {}: {reason}",
                self.address
            )),
        }
    }

    /// Waits at most `time` for input, and returns whether there is some.
    pub(crate) fn wait(&mut self, time: Duration) -> bool {
        self.commands.is_in_transaction()
            || !self.commands.input().buffer().is_empty()
            || self.spool.wait(time)
    }

    /// Reads a line. The primary sends empty lines while it prepares a snapshot.
    fn line(&mut self, shell: &dyn Shell) -> Result<String, MigrateError> {
        let mut line = Vec::new();
        while line.trim_ascii().is_empty() {
            shell.check_stop()?;
            if self.wait(POLL_INTERVAL) {
                line.clear();
                let read = self.commands.input().take(LINE_MAX_BYTES).read_until(b'\n', &mut line);
                read.map_err(|error| self.read_error(error))?;
            }
        }
        Ok(spoken(line.trim_ascii()))
    }

    pub(crate) fn sync_kind(&mut self, shell: &dyn Shell) -> Result<SyncKind, MigrateError> {
        let line = self.line(shell)?;
        let kind = match line.split(' ').collect::<Vec<_>>()[..] {
            ["+FULLRESYNC", id, offset] => {
                let offset = offset.parse().map_err(|_| self.read_error(&line))?;
                (self.start, self.database) =
                    (Position { replication_id: id.into(), offset, database: 0 }, 0);
                SyncKind::Full
            }
            ["+CONTINUE"] => SyncKind::Continued,
            // After a failover, the new primary continues the stream under a new id.
            ["+CONTINUE", id] => {
                self.start.replication_id = id.into();
                SyncKind::Continued
            }
            _ => match refusal(&self.address, line.trim_start_matches('-')) {
                MigrateError::Refused(reason) => return Ok(SyncKind::Refused(reason)),
                error => return Err(error),
            },
        };
        self.is_accepted.store(true, Ordering::Relaxed);
        Ok(kind)
    }

    /// Reads the snapshot that follows [`SyncKind::Full`], and passes each key to `visit`.
    pub(crate) fn read_snapshot(
        &mut self,
        shell: &dyn Shell,
        visit: &mut dyn FnMut(SavedKey) -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        let head = self.line(shell)?;
        if !head.starts_with('$') {
            return Err(MigrateError::Temporary(format!("{} has not sent a snapshot: {head}", self.address)));
        }
        let mut file = SaveFile::new(self.commands.input());
        let outcome = loop {
            match file.next_key() {
                Ok(Some(saved)) => visit(saved)?,
                end => break end,
            }
        };
        self.database = file.stream_database();
        outcome.map_err(|reason| self.read_error(reason))?;
        if head.starts_with("$EOF:") {
            let read = self.commands.input().read_exact(&mut [0; END_MARKER_BYTES]);
            read.map_err(|error| self.read_error(error))?;
        }
        Ok(())
    }

    /// Returns the next command if it has begun to arrive.
    pub(crate) fn next_command(&mut self) -> Result<Option<Command>, MigrateError> {
        if !self.wait(Duration::ZERO) {
            return Ok(None);
        }
        self.commands.next().map_err(|reason| self.read_error(reason))
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.commands.is_in_transaction()
    }

    /// Returns the offset at the end of the last command that was returned, or of its transaction.
    pub(crate) fn offset(&self) -> u64 {
        self.start.offset + self.commands.position()
    }

    pub(crate) fn position(&self) -> Position {
        Position {
            replication_id: self.start.replication_id.clone(),
            offset: self.offset(),
            database: self.database,
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.spool.end("it is no longer needed".into());
    }
}

/// Copies the stream into the spool, until the connection or the spool ends or the server is silent.
///
/// Each acknowledgement names offset 0. That keeps the connection open, but the source's `WAIT` and
/// `FAILOVER` never take dkc for a replica that has a write.
fn spool_stream(mut link: Link, spool: &Spool, is_accepted: &AtomicBool) -> Result<(), String> {
    let (mut last_contact, mut acknowledged) = (Instant::now(), Instant::now());
    while spool.end_reason().is_none() && last_contact.elapsed() < SILENCE_MAX {
        let bytes = link.receive(POLL_INTERVAL)?;
        if !bytes.is_empty() {
            spool.write(&bytes).map_err(|error| error.to_string())?;
            last_contact = Instant::now();
        }
        if is_accepted.load(Ordering::Relaxed) && acknowledged.elapsed() >= ACKNOWLEDGE_INTERVAL {
            link.send(&dkc_resp::command(&[b"REPLCONF", b"ACK", b"0"])).map_err(|error| error.to_string())?;
            acknowledged = Instant::now();
        }
    }
    Ok(())
}
