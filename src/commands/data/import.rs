//! `data import` stores the records of an export, of an RDB file or of append-only files.
//!
//! *Invariant:* a file is checked to its end before the first record is stored. A pipe can be read only once,
//! so it is checked as it is read.
//!
//! *Invariant:* a record that replaces a present key, or may evict one, is stored only with the confirmation
//! word.
//!
//! *Invariant:* data that is not stored is always reported.

mod batches;
mod quotas;
mod room;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc_archive::import::{Batch, Checked, Files, ImportError, ImportLimits, Source};
use dkc_base::ids::Namespace;

use self::batches::Import;
use self::quotas::{count_evictions, warn_of_quotas};
use self::room::RoomCheck;
use super::Server;
use super::redis::libraries::{self, Existing};
use super::server::{evicted_count, word};
use crate::errors::{Advice, CommandError, codes};
use crate::execution::operation::load::LoadTarget;
use crate::execution::session::Session;
use crate::ui::numbers;

/// Time allowed for one batch, long enough for slow disks and a slow link.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A file is checked as a whole before the first record is stored. An import that was interrupted can be repeated with the confirmation word. \
                  Files may be compressed with gzip or zstd.\n\n\
                  From one cluster to another, in a pipe: dkc data export -n c0 | dkc data import -n c1 -\n\n\
                  EXAMPLES\n  data import -n c1 c0.jsonl\n  data import -n c1 --keep-existing c0.jsonl\n  data import -n c1 dump.rdb.gz\n  \
                  data import -n c1 /var/lib/redis/appendonlydir"
)]
pub struct Args {
    /// An export, an RDB file, an append-only file or its directory; - reads standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Leave keys alone that exist; replacing them needs the confirmation word
    #[arg(long)]
    keep_existing: bool,
    /// Replace a function library in dkc if the file has one with the same name
    #[arg(long)]
    with_functions: bool,
    /// Read only this database of the file. Its keys go to --namespace, so write NS-3 there to reach
    /// database 3 of NS
    #[arg(long, value_name = "NUMBER")]
    database: Option<u64>,
}

pub(crate) async fn run(
    session: &mut Session,
    server: &mut Server,
    args: Args,
    is_namespace_chosen: bool,
) -> Result<(), CommandError> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    let limits = ImportLimits { database: args.database, value_max_bytes: server.value_max_bytes, now_ms };
    let mut files = Files::open(&args.file, limits).map_err(unchanged_error)?;
    if files.is_file() {
        let mut reader = files.reader().map_err(unchanged_error)?;
        choose_namespace(session, server, &mut files.source(&mut *reader), is_namespace_chosen).await?;
    }
    let checked = check_files(session, server, &mut files).await?;
    let (total, bound) = (checked.as_ref().map_or(0, |it| it.records), checked.as_ref().map(|it| &it.growth));
    files.notes.iter().for_each(|note| session.ui.warn(note));
    let mut reader = files.reader().map_err(unchanged_error)?;
    let mut source = files.source(&mut *reader);
    let origin = choose_namespace(session, server, &mut source, is_namespace_chosen).await?;
    let target = target_text(&server.namespace, origin.as_ref());
    let databases = target_databases(session, server, &args, checked.as_ref()).await?;
    let evicting = warn_of_quotas(session, server, &databases)?;
    let may_evict = !evicting.is_empty();
    source.set_target(&databases);
    let observed = LoadTarget::observe(session, "data import", &server.cluster, databases.clone()).await?;
    // Looking up the keys takes another pass, which is needless if they fit even as new keys, and none can
    // exist.
    let fits = bound.is_some_and(|bound| observed.has_room_for(bound))
        && (args.keep_existing || databases.len() == 1 && server.count().await? == 0);
    let mut room = (!fits).then(|| RoomCheck::new(observed, databases.clone(), args.keep_existing, now_ms));
    if session.settings.dry_run {
        let (total, replaced) = check_room(session, server, &mut source, room).await?;
        if replaced > 0 {
            let (warning, cluster) = (replacement_warning(server, replaced), &server.cluster);
            session.ui.warn(&format!("{warning}. In a script, confirm that with --confirm {cluster}"));
        }
        let unloaded = load_libraries(session, server, &args, &mut source).await;
        let unloaded = [unloaded, Vec::from_iter(files.truncation())].concat();
        show_dry_run(session, &format!("{}, {target}", server.cluster), &args, &source, total, unloaded);
        return session.exit_if_pending(total > 0);
    }
    // `--confirm` takes one word, so the eviction's word `CLUSTER@…` also confirms replacements.
    let given = session.settings.confirm.as_deref().and_then(|word| word.split('@').next());
    let is_confirmed = given == Some(server.cluster.as_str());
    let mut existing = Existing::of(args.keep_existing, is_confirmed);
    if bound.is_some() && !fits {
        if let (_, replaced @ 1..) = check_room(session, server, &mut source, room.take()).await? {
            session.ui.warn(&replacement_warning(server, replaced));
            if !is_confirmed {
                session.confirm_word("This overwrites data.", server.cluster.as_str())?;
            }
            existing = Existing::Replaced;
        }
        drop(source);
        reader = files.reader().map_err(unchanged_error)?;
        source = files.source(&mut *reader);
        source.namespace().map_err(unchanged_error)?;
        source.set_target(&databases);
    }
    // The servers stop a pipe at a full disk or a `refuse` quota, but they would evict for it.
    let pipe_room = room.filter(|room| room.target.evictable_bytes() > 0);
    // Do not mention the namespace when an export of the default namespace goes back into it.
    let is_default = origin.as_ref() == Some(&server.namespace) && server.namespace == Namespace::default();
    let place = if is_default { String::new() } else { format!(" in {target}") };
    let before = if may_evict { evicted_count(session, server, &evicting).await } else { None };
    let import = Import::new(server, &args, existing).await?;
    let stored = import_records(session, import, &mut source, total, &place, pipe_room).await;
    let mut evicted =
        if may_evict { count_evictions(session, server, &evicting, before).await } else { None };
    // The eviction's word has accepted them.
    evicted
        .take_if(|_| session.settings.confirm.as_ref().is_some_and(|word| word.contains('@')))
        .inspect(|line| session.ui.warn(line));
    source.warnings().iter().for_each(|warning| session.ui.warn(warning));
    let unreplaced = stored?;
    let unloaded = load_libraries(session, server, &args, &mut source).await;
    let left_out = [
        unreplaced,
        source.left_out(),
        unloaded,
        Vec::from_iter(evicted),
        Vec::from_iter(files.truncation()),
    ]
    .concat();
    if left_out.is_empty() {
        return Ok(());
    }
    // Without its own namespace, another database would be merged into database 0.
    let is_pipe = !args.file.is_file() && !args.file.is_dir();
    let file = if is_pipe { "FILE".to_owned() } else { word(&args.file.to_string_lossy()).to_string() };
    let import_database = |number: u32| {
        let namespace = server.namespace.database(number).ok()?;
        let (cluster, keep) = (&server.cluster, if args.keep_existing { " --keep-existing" } else { "" });
        let namespace = word(namespace.as_str());
        Some(format!("data import -n {cluster} --namespace {namespace} {file} --database {number}{keep}"))
    };
    Err(CommandError::new(&codes::DATA_REFUSED, "a part of the file is left out")
        .now("everything else is stored")
        .next(Advice::from_iter(source.other_databases().filter_map(import_database)))
        .causes(left_out))
}

/// Validates a file. Its other databases count only if the target has them. Returns `None` for a pipe.
async fn check_files(
    session: &Session,
    server: &Server,
    files: &mut Files,
) -> Result<Option<Checked>, CommandError> {
    let all = Vec::from_iter(server.namespace.databases());
    let checked = files.check(&all).map_err(unchanged_error)?;
    if checked.as_ref().is_some_and(|it| it.has_other_databases) && !server.owns_databases(session).await? {
        return files.check(&all[..1]).map_err(unchanged_error);
    }
    Ok(checked)
}

/// Returns the namespaces that can get records, beginning with database 0.
async fn target_databases(
    session: &Session,
    server: &Server,
    args: &Args,
    checked: Option<&Checked>,
) -> Result<Vec<Namespace>, CommandError> {
    let (target, mut all) = (&server.namespace, Vec::from_iter(server.namespace.databases()));
    if let Some(number @ 1..) = args.database.filter(|_| target.as_database().is_none())
        && let Some(own) = all.get(number as usize).map(|own| word(own.as_str()))
    {
        session.ui.warn(&format!(
            "the keys go to database 0 of {target}; for its database {number}, write --namespace {own}"
        ));
    }
    let has_all = match checked {
        Some(file) => file.has_other_databases,
        None => args.database.is_none() && server.owns_databases(session).await?,
    };
    all.truncate(if has_all { usize::MAX } else { 1 });
    Ok(all)
}

/// Loads the file's function libraries. Returns a message for each library that was not loaded.
async fn load_libraries(
    session: &mut Session,
    server: &Server,
    args: &Args,
    source: &mut Source<'_>,
) -> Vec<String> {
    let (all, existing) = (source.take_libraries(), Existing::of(args.keep_existing, args.with_functions));
    // All databases share the libraries, which come with database 0.
    let suffix = args.database.filter(|number| *number > 0).map(|number| format!("-{number}"));
    if suffix.is_some_and(|suffix| server.namespace.as_str().ends_with(&suffix)) {
        return Vec::new();
    }
    libraries::load(session, server, &all, existing).await
}

/// Reads all records without storing them, and returns their number. With `room`, they must pass its check,
/// and the second number counts the keys that they would replace.
async fn check_room(
    session: &mut Session,
    server: &mut Server,
    source: &mut Source<'_>,
    room: Option<RoomCheck>,
) -> Result<(u64, u64), CommandError> {
    let Some(mut room) = room else { return Ok((source.count().map_err(unchanged_error)?, 0)) };
    let mut total = 0;
    while let Some(batch) = source.next_batch().map_err(unchanged_error)? {
        if session.interrupt.is_requested() {
            return Err(CommandError::unchanged(&codes::INTERRUPTED, "interrupted"));
        }
        room.count(server, &batch).await?;
        total += batch.records.len() as u64;
    }
    room.target.admit(session, &room.meter.growth()).await?;
    Ok((total, room.replaced))
}

/// Directs the import to the namespace that an export names, unless the operator has chosen one. Returns the
/// export's namespace.
async fn choose_namespace(
    session: &Session,
    server: &mut Server,
    source: &mut Source<'_>,
    is_chosen: bool,
) -> Result<Option<Namespace>, CommandError> {
    let origin = source.namespace().map_err(unchanged_error)?;
    let is_database = origin.as_ref().and_then(|it| it.number_in(&server.namespace)).is_some_and(|it| it > 0);
    match &origin {
        // The export of one database returns to that database.
        Some(origin) if is_chosen && is_database && server.owns_databases(session).await? => {
            server.namespace = origin.clone();
        }
        _ if is_chosen => {}
        Some(origin) => server.namespace = session.inventory()?.serving_namespace(&server.cluster, origin),
        None if session.data_prompt.is_some() => {}
        None => super::namespaces::require_same_default(session, &server.cluster)?,
    }
    server.follow_twin(session).await?;
    Ok(origin)
}

fn replacement_warning(server: &Server, replaced: u64) -> String {
    let (keys, namespace) = (numbers::count(replaced, "key"), &server.namespace);
    format!("the import replaces {keys} of namespace {namespace}, unless you add --keep-existing")
}

fn target_text(target: &Namespace, origin: Option<&Namespace>) -> String {
    match origin.filter(|origin| *origin != target) {
        Some(origin) => format!("namespace {target} (exported from {origin})"),
        None => format!("namespace {target}"),
    }
}

fn expired_text(source: &Source<'_>) -> String {
    match source.expired {
        0 => String::new(),
        count => format!(", {count} of them already expired"),
    }
}

fn show_dry_run(
    session: &Session,
    place: &str,
    args: &Args,
    source: &Source<'_>,
    total: u64,
    unloaded_libraries: Vec<String>,
) {
    source.warnings().iter().for_each(|warning| session.ui.warn(warning));
    for line in source.left_out().into_iter().chain(unloaded_libraries) {
        session.ui.say(&format!("would leave out {line}"));
    }
    let except = if args.keep_existing { ", except keys that exist" } else { "" };
    session.ui.say(&format!(
        "would store {} in {place}{}{except}",
        numbers::count(total, "record"),
        expired_text(source)
    ));
}

/// Stores the records. Returns a line about the keys that were kept for lack of the confirmation word.
async fn import_records(
    session: &mut Session,
    mut import: Import<'_>,
    source: &mut Source<'_>,
    total: u64,
    place: &str,
    mut pipe_room: Option<RoomCheck>,
) -> Result<Vec<String>, CommandError> {
    let progress = session.ui.progress(session.settings.output);
    progress.begin("import", total);
    let mut next = None;
    let outcome = loop {
        let batch = match next.take().unwrap_or_else(|| source.next_batch()) {
            Ok(Some(batch)) => batch,
            end => break end,
        };
        if let Some(room) = &mut pipe_room {
            let is_confirmed = room.admit_batch(session, import.server, &batch).await;
            if is_confirmed.map_err(|error| error.now(format!("{} records are stored", import.stored)))? {
                pipe_room = None;
            }
        }
        // The total of a pipe is 0. Its next records may take long, and must not delay an error.
        let Batch { database, records } = batch;
        import.namespace = import.server.namespace.database(database).expect("the target has all databases");
        import.store(records, || next = (total > 0).then(|| source.next_batch())).await?;
        progress.advance("import", import.stored, &numbers::count(import.stored, "record"));
    };
    let (stored, kept) = (import.stored, import.kept);
    let is_empty = stored + kept == 0 && outcome.is_ok();
    let kept = if kept == 0 { String::new() } else { format!(", {kept} kept as they were") };
    let summary = format!("{}{place}{kept}{}", numbers::count(stored, "record"), expired_text(source));
    progress.end("import", &summary, outcome.is_ok());
    if is_empty {
        let database =
            import.args.database.map(|number| format!(" in database {number}")).unwrap_or_default();
        session.ui.warn(&format!("nothing is imported, because the file has no usable keys{database}"));
    }
    outcome.map_err(|error| command_error(error).now(format!("{stored} records are stored")))?;
    let (keys, cluster) = (numbers::count(import.kept, "key"), &import.server.cluster);
    let unreplaced =
        format!("{keys} that the namespace already has; to replace them, add --confirm {cluster}");
    Ok(Vec::from_iter((import.existing == Existing::Reported && import.kept > 0).then_some(unreplaced)))
}

fn unchanged_error(error: ImportError) -> CommandError {
    command_error(error).now_unchanged()
}

fn command_error(error: ImportError) -> CommandError {
    let message = error.to_string();
    match error {
        ImportError::Unreadable { why, .. } => CommandError::new(&codes::EXPORT_FILE, message).cause(why),
        ImportError::Invalid { why, .. } => CommandError::new(&codes::NOT_AN_EXPORT, message).cause(why),
        ImportError::Refused { why, .. } => CommandError::new(&codes::DATA_REFUSED, message).cause(why),
        ImportError::NoDatabases => CommandError::usage(message),
    }
}
