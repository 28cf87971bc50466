//! `data export` writes one moment of all keys of a namespace with their values, page by page, in bounded
//! memory.

use std::path::PathBuf;

use dkc_base::ids::Namespace;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{BadBase64, ExportedRecord};
use dkc_kv::rdb::file_writer::Audience;
use dkc_resp::settings::{LIBRARIES, USERS};

use super::export_sink::{Sink, check_flags};
use super::export_snapshot::{Snapshot, malformed, with_snapshot};
use super::namespaces::check_empty_export;
use super::server::word;
use super::{Server, export_rdb};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::databases::has_databases;
use crate::execution::session::Session;
use crate::ui::numbers;
use dkc_archive::commands::{self, RedisCommands, STREAM_MAX_BYTES};
use dkc_archive::rdb_export::RdbExport;
use dkc_archive::{lines, pages};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "An export shows one moment, and has all Redis databases of an application. Only an RDB file also has its functions. If \
                  anything is left out, the command fails, unless you choose with --database or --prefix. `data import` reads the JSON lines; `redis-cli --pipe` and a memcached port load the commands.\n\nEXAMPLES\n  data export -n c0 --to c0.jsonl\n  \
                  data export -n c0 --prefix user: --to users.jsonl\n  data export -n c0 --format redis --to c0.resp\n  data export -n c0 --format rdb --to dump.rdb"
)]
pub struct Args {
    /// Write to this new file (default: standard output)
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only this Redis database, without the functions
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(..i64::from(DATABASES)))]
    database: Option<u32>,
    /// Format of the export
    #[arg(long, value_enum, default_value_t = ExportFormat::Json)]
    format: ExportFormat,
}

impl Args {
    pub(crate) fn is_to_file(&self) -> bool {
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

pub(crate) async fn run(session: &Session, server: &mut Server, args: Args) -> Result<(), CommandError> {
    server.follow_twin(session).await?;
    if let Some(number) = args.database {
        if args.format.rdb_audience().is_some() {
            return Err(CommandError::usage(
                "an RDB file has all databases, so --database needs another format",
            ));
        }
        server.namespace =
            server.namespace.database(number).map_err(|error| CommandError::usage(error.to_string()))?;
    }
    if args.format == ExportFormat::Json
        && args.to.as_ref().is_some_and(|path| path.extension() == Some("rdb".as_ref()))
    {
        return Err(CommandError::usage("a file named .rdb needs an RDB format").next(remedy::set(
            "--format",
            "rdb",
            "add --format rdb",
        )));
    }
    let sink = Sink::open(session, args.to.as_deref())?;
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
    let task = format!("export of {}", server.cluster);
    // On a terminal, progress lines would be mixed with an export to standard output.
    let progress = args.to.is_some().then(|| session.ui.progress(session.settings.output));
    if let Some(progress) = &progress {
        progress.begin(&task, server.count().await?);
    }
    let (mut records, mut left_out, namespace) = (0, 0, server.namespace.clone());
    let mut redis = RedisCommands::new(STREAM_MAX_BYTES);
    let is_whole = args.database.is_none() && args.prefix.is_empty();
    let cluster = server.cluster.clone();
    let other_parts = with_snapshot(session, server, async |snapshot| {
        let mut others =
            if args.database.is_none() { other_databases(snapshot, &namespace).await? } else { Vec::new() };
        let can_hold_all = !others.is_empty()
            && args.format != ExportFormat::Memcached
            && has_databases(session, &cluster, &namespace, None).await? == Some(true);
        let included = if can_hold_all { std::mem::take(&mut others) } else { Vec::new() };
        if args.format == ExportFormat::Json {
            sink.write(lines::header_line(&cluster, &namespace, !included.is_empty()).as_bytes())?;
        }
        for (number, database) in [(0, namespace.clone())].into_iter().chain(included) {
            if number > 0 && args.format == ExportFormat::Redis {
                sink.write(&redis.select(number).map_err(invalid_record)?)?;
            }
            let take = async |page| {
                let (bytes, count) = if args.format == ExportFormat::Json {
                    pages::lines(page, args.prefix.as_bytes(), number).map_err(malformed)?
                } else {
                    commands_of(page, &args, &mut redis, &mut left_out)?
                };
                sink.write(&bytes)?;
                records += count;
                if let Some(progress) = &progress {
                    progress.advance(&task, records, &numbers::count(records, "record"));
                }
                Ok(true)
            };
            snapshot.read_pages(&database, take).await?;
        }
        let describe =
            |(number, name)| format!("the keys of database {number}, which are in namespace {name}");
        // A prefix selects keys, so the databases that may be another application's are no loss.
        let mut parts = Vec::from_iter(others.into_iter().filter(|_| is_whole).map(describe));
        if is_whole && has_functions(session, snapshot, &namespace).await? {
            parts.push("the function libraries".to_owned());
        }
        Ok(parts)
    })
    .await?;
    if args.format == ExportFormat::Json {
        sink.write(lines::end_line(records).as_bytes())?;
    }
    sink.write(&redis.finish().map_err(invalid_record)?)?;
    sink.finish()?;
    if let Some(progress) = &progress {
        progress.end(&task, &numbers::count(records - left_out, "record"), true);
    }
    if records == 0 {
        check_empty_export(session, server, &args.prefix).await?;
    }
    check_complete(redis.lost, left_out)?;
    if other_parts.is_empty() {
        return check_flags(redis.with_flags);
    }
    let export = format!("data export -n {} --namespace {}", server.cluster, word(namespace.as_str()));
    Err(CommandError::new(&codes::DATA_REFUSED, format!("a part of namespace {namespace} is left out"))
        .causes(other_parts)
        .now("everything else is exported")
        .next(format!(
            "data export --format rdb --to dump.rdb     (exports everything)\n{export} --database 0 --to FILE"
        )))
}

/// Returns the number and the namespace of each of the databases 1 to 15 that has keys.
async fn other_databases(
    snapshot: &mut Snapshot<'_>,
    namespace: &Namespace,
) -> Result<Vec<(u32, Namespace)>, CommandError> {
    let mut found = Vec::new();
    for (number, database) in (0..).zip(namespace.databases()).skip(1) {
        if snapshot.has_keys(&database).await? {
            found.push((number, database));
        }
    }
    Ok(found)
}

/// Returns whether the namespace has functions, which only an RDB file can hold. Warns if it has users.
async fn has_functions(
    session: &Session,
    snapshot: &mut Snapshot<'_>,
    namespace: &Namespace,
) -> Result<bool, CommandError> {
    let settings =
        if namespace.is_settings() { Vec::new() } else { snapshot.records(&namespace.settings()).await? };
    let has = |name: &str| {
        settings.iter().any(|record| record.key.to_bytes().is_ok_and(|key| key == name.as_bytes()))
    };
    if has(USERS) {
        session.ui.warn(&format!("the export lacks the users of {namespace}; data user list shows them"));
    }
    Ok(has(LIBRARIES))
}

/// Fails if the format could not represent everything. `lost` has a line for each stream that lost pending
/// entries, and `left_out` counts the records that are missing entirely.
fn check_complete(lost: Vec<String>, left_out: u64) -> Result<(), CommandError> {
    if !lost.is_empty() {
        return Err(CommandError::new(&codes::DATA_REFUSED, "pending entries of large streams are left out")
            .now("everything else is exported")
            .next("data export --format json     (has every kind of key)")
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
        .next("data export --format json     (has every kind of key)"))
}

/// Returns the commands for the wanted records of a page, and the number of those records. Counts the records
/// that the format cannot represent in `left_out` too.
fn commands_of(
    page: Vec<ExportedRecord>,
    args: &Args,
    redis: &mut RedisCommands,
    left_out: &mut u64,
) -> Result<(Vec<u8>, u64), CommandError> {
    let is_wanted = |record: &ExportedRecord| {
        args.prefix.is_empty()
            || record.key.to_bytes().is_ok_and(|key| key.starts_with(args.prefix.as_bytes()))
    };
    let (mut out, mut count) = (Vec::new(), 0);
    for record in pages::batches(page).map_err(malformed)?.into_iter().flatten().filter(is_wanted) {
        let bytes = match args.format {
            ExportFormat::Memcached => commands::memcached(&record),
            _ => redis.add(record).map(Some),
        };
        match bytes.map_err(invalid_record)? {
            Some(bytes) => out.extend_from_slice(&bytes),
            None => *left_out += 1,
        }
        count += 1;
    }
    Ok((out, count))
}

fn invalid_record(error: BadBase64) -> CommandError {
    CommandError::bug(format!("a server sent an invalid record: {error}"))
}
