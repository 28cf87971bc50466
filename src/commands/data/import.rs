//! `data import`: stores the records of an export or of an RDB file. A file is read twice: whole and valid,
//! or nothing is changed.

use std::fs::File;
use std::io::{BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_core::control::{Blob, ControlReply, ControlRequest, ExportedRecord, IMPORT_RECORDS};
use dkc_core::ids::ClusterName;
use dkc_core::kv::rdb;

use super::Server;
use super::saved::{ImportLimits, SavedRecords};
use crate::archive::lines::{LINE_MAX_BYTES, Lines};
use crate::error::{CommandError, Exit, codes};
use crate::session::Session;

/// For one batch, also on slow disks and over a slow line.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// A batch ends with the line that reaches this.
const BATCH_BYTES: usize = 2 * 1024 * 1024;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A file is checked as a whole before the first record is stored. An import that was interrupted can be repeated.\n\n\
                  From one cluster to another, in a pipe: dkc data export -n c0 | dkc data import -n c1 -\n\n\
                  EXAMPLES\n  data import -n c1 c0.jsonl\n  data import -n c1 --keep-existing c0.jsonl\n  data import -n c1 dump.rdb"
)]
pub struct Args {
    /// An export, or the RDB file of a SAVE; - reads standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Leave keys alone that exist; otherwise they are replaced
    #[arg(long)]
    keep_existing: bool,
    /// The database of an RDB file (default: 0)
    #[arg(long, value_name = "NUMBER")]
    database: Option<u64>,
}

pub async fn run(
    session: &Session,
    server: &mut Server,
    cluster: &ClusterName,
    args: Args,
) -> Result<(), CommandError> {
    let (path, is_dry) = (&args.file, session.settings.dry_run);
    let open = || File::open(path).map(BufReader::new).map_err(|error| cannot_read(path, &error));
    let wanted = ImportLimits { database: args.database, value_max_bytes: server.value_max_bytes };
    let is_file = path != Path::new("-") && path.metadata().is_ok_and(|found| found.is_file());
    let mut from: Box<dyn BufRead> =
        if path == Path::new("-") { Box::new(BufReader::new(std::io::stdin())) } else { Box::new(open()?) };
    let mut source = Source::new(path, &mut *from, wanted)?;
    if is_dry {
        let total = source.count()?;
        source.left_out().iter().for_each(|line| session.ui.say(&format!("would leave out {line}")));
        return show_dry(session, cluster, &args, total);
    }
    // A pipe can be read once.
    let total = if is_file { Source::new(path, &mut open()?, wanted)?.count()? } else { 0 };
    store(session, server, &args, &mut source, total).await?;
    let left_out = source.left_out();
    if left_out.is_empty() {
        return Ok(());
    }
    let error = CommandError::new(&codes::DATA_REFUSED, "a part of the file is left out")
        .now("all other keys are stored");
    Err(left_out.into_iter().fold(error, CommandError::cause))
}

fn show_dry(session: &Session, cluster: &ClusterName, args: &Args, total: u64) -> Result<(), CommandError> {
    let except = if args.keep_existing { ", except keys that exist" } else { "" };
    session.ui.say(&format!("would store {total} records in {cluster}{except}"));
    if session.settings.exit_code && total > 0 { Err(CommandError::silent(Exit::Pending)) } else { Ok(()) }
}

async fn store(
    session: &Session,
    server: &mut Server,
    args: &Args,
    source: &mut Source<'_>,
    total: u64,
) -> Result<(), CommandError> {
    let progress = session.ui.progress(session.settings.output);
    progress.begin("import", total);
    let mut import =
        Import { server, keeps_existing: args.keep_existing, is_kept: false, stored: 0, kept: 0 };
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let outcome = loop {
        let record = match source.next() {
            Ok(Some(record)) => record,
            end => break end,
        };
        // What continues a key is sent once it is known whether the key was stored.
        let is_full = batch.len() >= IMPORT_RECORDS || batch_bytes >= BATCH_BYTES;
        if is_full || record.continues {
            import.store(std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
            progress.advance("import", import.stored, &format!("{} records", import.stored));
        }
        batch_bytes += record.size_bytes();
        batch.push(record);
    };
    // What was read before a bad line belongs to the import.
    import.store(batch).await?;
    let (stored, kept) = (import.stored, import.kept);
    let words = match kept {
        0 => format!("{stored} records"),
        _ => format!("{stored} records, {kept} kept as they were"),
    };
    progress.end("import", &words, outcome.is_ok());
    outcome.map(|_| ()).map_err(|error| error.now(format!("{stored} records are stored")))
}

struct Import<'s> {
    server: &'s mut Server,
    keeps_existing: bool,
    /// The key of the last record exists and stays, and so what continues it is left out.
    is_kept: bool,
    stored: u64,
    kept: u64,
}

impl Import<'_> {
    async fn store(&mut self, mut records: Vec<ExportedRecord>) -> Result<(), CommandError> {
        if self.is_kept {
            let continuing = records.iter().take_while(|record| record.continues).count();
            records.drain(..continuing);
        }
        let (count, last) = (records.len() as u64, records.last().map(|record| record.key.clone()));
        let Some(last) = last else { return Ok(()) };
        let kept = self.ask(records).await?;
        self.is_kept = kept.contains(&last);
        self.kept += kept.len() as u64;
        self.stored += count - kept.len() as u64;
        Ok(())
    }

    async fn ask(&mut self, records: Vec<ExportedRecord>) -> Result<Vec<Blob>, CommandError> {
        let (namespace, keeps_existing) = (self.server.namespace.clone(), self.keeps_existing);
        let request = ControlRequest::Import { namespace, records, keeps_existing };
        let stored = self.stored;
        match self.server.ask_control(&request, BATCH_TIMEOUT).await {
            Ok(ControlReply::Imported { kept }) => Ok(kept),
            Ok(other) => Err(CommandError::bug(format!("unexpected reply to an import: {other:?}"))),
            Err(error) => Err(error
                .now(format!("{stored} records are stored, and perhaps some of the next {IMPORT_RECORDS}"))
                .next("repeat the import     (what is stored already stays the same)")),
        }
    }
}

/// A file, one record after the other.
struct Source<'r> {
    path: &'r Path,
    form: Form<'r>,
}

enum Form<'r> {
    Lines { from: &'r mut dyn BufRead, lines: Lines, number: u64 },
    Saved(SavedRecords<'r>),
}

impl<'r> Source<'r> {
    fn new(
        path: &'r Path,
        from: &'r mut dyn BufRead,
        wanted: ImportLimits,
    ) -> Result<Source<'r>, CommandError> {
        let form = match rdb::file::is_one(from.fill_buf().map_err(|error| cannot_read(path, &error))?) {
            true => Form::Saved(SavedRecords::new(from, wanted)),
            false if wanted.database.is_some() => {
                return Err(CommandError::new(
                    &codes::USAGE,
                    "--database is for RDB files, and this is none",
                ));
            }
            false => Form::Lines { from, lines: Lines::default(), number: 0 },
        };
        Ok(Source { path, form })
    }

    /// Reads everything; only a whole file has a number of records.
    fn count(&mut self) -> Result<u64, CommandError> {
        std::iter::from_fn(|| self.next().transpose())
            .try_fold(0, |count, record| record.map(|_| count + 1))
            .map_err(nothing_changed)
    }

    fn left_out(&self) -> Vec<String> {
        if let Form::Saved(saved) = &self.form { saved.left_out() } else { Vec::new() }
    }

    /// `None` at the end of a whole file.
    fn next(&mut self) -> Result<Option<ExportedRecord>, CommandError> {
        let bad = |why| bad(self.path, why);
        let (from, lines, number) = match &mut self.form {
            Form::Saved(saved) => return saved.next().map_err(bad),
            Form::Lines { from, lines, number } => (from, lines, number),
        };
        loop {
            let mut line = Vec::new();
            *number += 1;
            match from
                .take(LINE_MAX_BYTES + 1)
                .read_until(b'\n', &mut line)
                .map_err(|error| cannot_read(self.path, &error))? as u64
            {
                0 => return lines.end().map(|_| None).map_err(bad),
                1..=LINE_MAX_BYTES => {}
                _ => return Err(bad(format!("line {number} is longer than {LINE_MAX_BYTES} bytes"))),
            }
            if let Some(record) = lines.take(*number, &line).map_err(bad)? {
                return Ok(Some(record));
            }
        }
    }
}

fn bad(path: &Path, why: String) -> CommandError {
    let name = if path == Path::new("-") { "standard input".into() } else { path.display().to_string() };
    CommandError::new(&codes::NOT_AN_EXPORT, format!("{name} is not a whole export")).cause(why)
}

fn cannot_read(path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::new(&codes::EXPORT_FILE, format!("cannot read {}", path.display())).cause(error.to_string())
}

fn nothing_changed(error: CommandError) -> CommandError {
    error.now("nothing changed")
}
