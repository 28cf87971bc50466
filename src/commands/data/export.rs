//! `data export` writes all keys of a namespace with their values, page by page, in bounded memory. Each key
//! is read atomically. Only an RDB file is a consistent snapshot of the whole namespace.

use std::path::PathBuf;
use std::time::Duration;

use dkc_cluster::control::{BadBase64, Blob, ControlReply, ControlRequest, ExportedRecord};
use dkc_kv::rdb::file_writer::Audience;

use super::export_sink::{Sink, warn_of_flags};
use super::namespaces::{warn_of_empty_export, warn_of_unexported_parts};
use super::{Server, export_rdb};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::numbers;
use dkc_archive::commands::{self, RedisCommands, STREAM_MAX_BYTES};
use dkc_archive::lines;
use dkc_archive::rdb_export::RdbExport;

/// Time allowed for one page, long enough for a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of records between progress updates.
const PROGRESS_RECORDS: u64 = 1000;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "An RDB file shows the namespace and its Redis databases 1 to 15 at one moment. In the other formats, different keys are from different \
                  moments. `data import` reads the JSON lines; `redis-cli --pipe` and a memcached port load the commands.\n\nEXAMPLES\n  data export -n c0 --to c0.jsonl\n  \
                  data export -n c0 --prefix user: --to users.jsonl\n  data export -n c0 --format redis --to c0.resp\n  data export -n c0 --format rdb --to dump.rdb"
)]
pub struct Args {
    /// Write to this new file (default: standard output)
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Format of the export
    #[arg(long, value_enum, default_value_t = ExportFormat::Json)]
    format: ExportFormat,
}

impl Args {
    pub fn is_to_file(&self) -> bool {
        self.to.is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ExportFormat {
    /// Lines of JSON, for data import
    Json,
    /// Redis commands
    Redis,
    /// memcached commands; strings only
    Memcached,
    /// An RDB file for Redis 7.0 or later and for Valkey; hash fields lose their expiry
    Rdb,
    /// An RDB file for Redis 7.4 or later, with the expiry of hash fields
    RdbRedis,
    /// An RDB file for Valkey 9 or later, with the expiry of hash fields
    RdbValkey,
}

impl ExportFormat {
    /// Returns the servers that must be able to read the RDB file, or `None` for the other formats.
    fn rdb_audience(self) -> Option<Audience> {
        match self {
            ExportFormat::Json | ExportFormat::Redis | ExportFormat::Memcached => None,
            ExportFormat::Rdb => Some(Audience::Both),
            ExportFormat::RdbRedis => Some(Audience::Redis),
            ExportFormat::RdbValkey => Some(Audience::Valkey),
        }
    }
}

pub async fn run(session: &Session, server: &mut Server, args: Args) -> Result<(), CommandError> {
    server.follow_twin(session).await?;
    let sink = Sink::open(session, args.to.as_deref())?;
    if args.format == ExportFormat::Json
        && args.to.as_ref().is_some_and(|path| path.extension() == Some("rdb".as_ref()))
    {
        session.ui.warn("this file gets lines of JSON; for an RDB file, add --format rdb");
    }
    match args.format.rdb_audience() {
        Some(audience) => {
            let export = RdbExport::new(audience, args.prefix.clone().into());
            export_rdb::run(session, server, export, &args.prefix, sink).await
        }
        None => export_records(session, server, args, sink).await,
    }
}

/// Writes the records as lines of JSON or as commands, while it reads them page by page.
async fn export_records(
    session: &Session,
    server: &mut Server,
    args: Args,
    mut sink: Sink<'_>,
) -> Result<(), CommandError> {
    if args.format == ExportFormat::Json {
        sink.write(lines::header_line(&server.cluster, &server.namespace).as_bytes())?;
    }
    let task = format!("export of {}", server.cluster);
    // On a terminal, progress lines would be mixed with an export to standard output.
    let progress = args.to.is_some().then(|| session.ui.progress(session.settings.output));
    if let Some(progress) = &progress {
        progress.begin(&task, server.count().await?);
    }
    let (mut records, mut left_out, mut cursor) = (0, 0, None);
    let mut redis = RedisCommands::new(STREAM_MAX_BYTES);
    loop {
        let (namespace, prefix) = (server.namespace.clone(), Blob::Text(args.prefix.as_str().into()));
        let request = ControlRequest::Export { namespace, prefix, cursor: cursor.take() };
        let (page, next) = match server.request_control(&request, PAGE_TIMEOUT).await? {
            ControlReply::Exported { records, next } => (records, next),
            other => return Err(CommandError::bug(format!("unexpected reply to an export: {other:?}"))),
        };
        for record in page {
            match encode_record(record, args.format, &mut redis)? {
                Some(bytes) => sink.write(&bytes)?,
                None => left_out += 1,
            }
            records += 1;
            if let Some(progress) = progress.as_ref().filter(|_| records % PROGRESS_RECORDS == 0) {
                progress.advance(&task, records, &numbers::count(records, "record"));
            }
        }
        match next {
            Some(next) => cursor = Some(next),
            None => break,
        }
    }
    if args.format == ExportFormat::Json {
        sink.write(lines::end_line(records).as_bytes())?;
    }
    sink.write(&redis.finish().map_err(invalid_record)?)?;
    sink.finish()?;
    if let Some(progress) = &progress {
        progress.end(&task, &numbers::count(records - left_out, "record"), true);
    }
    if records == 0 {
        warn_of_empty_export(session, server, &args.prefix).await;
    }
    if args.format != ExportFormat::Memcached && args.prefix.is_empty() {
        warn_of_unexported_parts(session, server).await;
    }
    warn_of_flags(session, redis.with_flags);
    check_complete(redis.lost, left_out)
}

/// Fails if the format could not represent everything. `lost` has a line for each stream that lost pending
/// entries, and `left_out` counts the records that are missing entirely.
fn check_complete(lost: Vec<String>, left_out: u64) -> Result<(), CommandError> {
    if !lost.is_empty() {
        return Err(CommandError::new(&codes::DATA_REFUSED, "pending entries of large streams are left out")
            .now("everything else is exported")
            .next("data export --format json     (exports everything)")
            .causes(lost));
    }
    if left_out == 0 {
        return Ok(());
    }
    let records = numbers::count(left_out, "record");
    let what = format!(
        "{records} left out: memcached has no collections, and its keys are words of at most 250 bytes"
    );
    Err(CommandError::new(&codes::DATA_REFUSED, what)
        .now("all other records are exported")
        .next("data export --format json     (exports everything)"))
}

/// Encodes a record. Returns `None` if the format cannot represent it.
fn encode_record(
    record: ExportedRecord,
    format: ExportFormat,
    redis: &mut RedisCommands,
) -> Result<Option<Vec<u8>>, CommandError> {
    let bytes = match format {
        ExportFormat::Json => Ok(Some(lines::record_line(&record).into_bytes())),
        ExportFormat::Redis => redis.add(record).map(Some),
        ExportFormat::Memcached => commands::memcached(&record),
        ExportFormat::Rdb | ExportFormat::RdbRedis | ExportFormat::RdbValkey => Ok(None),
    };
    bytes.map_err(invalid_record)
}

fn invalid_record(error: BadBase64) -> CommandError {
    CommandError::bug(format!("a server sent an invalid record: {error}"))
}
