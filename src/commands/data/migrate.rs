//! `data migrate` moves the keys of a live Redis or Valkey into a namespace. The work is done by
//! [`dkc_archive::from_redis`] on a thread of its own. This file serves that thread's requests. [`copy`]
//! takes the keys from another dkc cluster instead.

mod copy;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc as blocking};
use std::time::{Duration, Instant};

use dkc_archive::from_redis::{
    self, DatabaseToMigrate, MigrateError, Options, Preview, Report, Shell, SourceUrl,
};
use dkc_archive::libraries::Libraries;
use dkc_base::ids::{ClusterId, ClusterName, Namespace};
use dkc_base::units::format_size;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::forecast::Growth;
use dkc_kv::quota::{Limit, Quotas};
use dkc_platform::secrets;
use tokio::sync::mpsc;

use super::redis::libraries;
use super::server::{self, Server, word};
use crate::errors::{Advice, CommandError, State, codes, remedy};
use crate::execution::operation::load::LoadTarget;
use crate::execution::session::Session;
use crate::interrupt::Interrupt;
use crate::ui::{Answer, numbers};
use crate::words::arguments::{Secret, SecretText, parse_duration};

/// Time allowed for one request, long enough for slow disks and a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The directory beside the inventory that holds the progress of migrations.
const DIRECTORY: &str = "migrations";
/// The keys are assumed to need at most this multiple of the source's memory on a disk.
const DISK_BYTES_PER_MEMORY_BYTE: u64 = 2;
/// The time without writes after which the migration checks whether the source has other clients.
const IDLE_DEFAULT: Duration = Duration::from_secs(10);
/// The pause after the operator has answered that the applications may still write.
const QUESTION_PAUSE: Duration = Duration::from_secs(30);
const VERB: &str = "data migrate";
const PASSWORD_FILE_MAX_BYTES: usize = 4096;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The command copies all keys, follows the changes as a replica does, and compares both sides. When it says so, \
                  stop the applications. It ends once they have disconnected, and you can point the applications at dkc. If it is \
                  interrupted, run it again to resume, unless applications have switched. If the source loses its data, the \
                  command stops and keeps the copy. --dry-run reads all keys, and reports what would fail later.\n\n\
                  Database N of the source becomes database N of the namespace. If the URL ends with /N, only that database \
                  moves, into the namespace itself. A Redis Cluster is recognised by any of its nodes.\n\n\
                  With a cluster's name as the source, the command copies one moment of an application, and follows no changes. \
                  The copy replaces the keys of all databases, and has no users.\n\n\
                  EXAMPLES\n  data migrate -n c0 --namespace {shop} --from redis://10.0.0.9\n  \
                  data migrate -n c0 --from rediss://ann@cache.example:6380/2 --password-file redis.password\n  \
                  data migrate -n c0 --from redis://10.0.0.7:26379,10.0.0.8:26379 --sentinel mymaster\n  \
                  data migrate -n c0 --from redis://10.0.0.9 --keep-existing\n  \
                  data migrate -n c1 --namespace {shop} --from c0 --without jobs: --without session:"
)]
pub struct Args {
    #[arg(long, value_name = "URL", add = Secret::If(may_have_password))]
    #[arg(
        help = "The source: redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], rediss:// for TLS, or CLUSTER[/APP] of this \
                inventory"
    )]
    pub from: SecretText,
    /// From a cluster, leave out the keys with this prefix; repeatable
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    without: Vec<String>,
    /// File whose first line is the source's password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// With rediss://, trust the CA or self-signed certificates in this file instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// With rediss://, present the client certificate in this file
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// File with the private key of the client certificate (default: the file of --cert-file)
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// The URL names Sentinels, separated by commas: use their master of this name
    #[arg(long, value_name = "NAME")]
    sentinel: Option<String>,
    /// File with the Sentinels' password, if it differs from the master's
    #[arg(long, value_name = "FILE", requires = "sentinel")]
    sentinel_password_file: Option<PathBuf>,
    /// End when the source has had no writes for this long, even if clients are still connected to it
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    idle: Option<Duration>,
    /// Scan the source repeatedly instead of connecting as a replica
    #[arg(long)]
    scan: bool,
    /// Copy only the keys that a pair with an upstream has not fetched, written or deleted yet
    #[arg(long, conflicts_with_all = ["scan", "idle"])]
    keep_existing: bool,
    /// Delete the keys that the namespace has now, even if the source has lost them, and copy it again
    #[arg(long, conflicts_with = "keep_existing")]
    start_over: bool,
    /// Replace a function library in dkc if the source has one with the same name
    #[arg(long)]
    with_functions: bool,
}

/// Returns whether the URL must be kept out of logs. That holds for anything but a plain address.
pub(crate) fn may_have_password(url: &str) -> bool {
    !url.contains("://") || !url.parse::<SourceUrl>().is_ok_and(|url| url.password.is_none())
}

/// A call from the migration's thread.
enum Call {
    Request(Box<ControlRequest>, blocking::SyncSender<Result<ControlReply, MigrateError>>),
    Confirm(String, blocking::SyncSender<Result<(), MigrateError>>),
    Switch(String, blocking::SyncSender<Result<bool, MigrateError>>),
    KeepCopy(String),
    Libraries(Libraries),
    Begin(&'static str, u64),
    Advance(u64, String),
    End(String),
    Print(String),
    Warn(String),
}

/// The thread's end of the channel. It reports `Stopped` once the command has been abandoned.
struct Channel {
    calls: mpsc::UnboundedSender<Call>,
    interrupt: Interrupt,
}

impl Channel {
    fn send(&self, call: Call) {
        // If the command was abandoned, the next `check_stop` ends the thread.
        let _ = self.calls.send(call);
    }

    fn wait_for<T>(
        &self,
        call: impl FnOnce(blocking::SyncSender<Result<T, MigrateError>>) -> Call,
    ) -> Result<T, MigrateError> {
        let (answer, answered) = blocking::sync_channel(1);
        self.send(call(answer));
        answered.recv().unwrap_or(Err(MigrateError::Stopped))
    }
}

impl Shell for Channel {
    fn ask(&self, request: ControlRequest) -> Result<ControlReply, MigrateError> {
        self.wait_for(|answer| Call::Request(Box::new(request), answer))
    }

    fn confirm_loss(&self, keys: &[(Namespace, u64)], is_resuming: bool) -> Result<(), MigrateError> {
        self.wait_for(|answer| Call::Confirm(loss_warning(keys, is_resuming), answer))
    }

    fn keep_copy(&self, reason: String) -> MigrateError {
        self.send(Call::KeepCopy(reason));
        MigrateError::Stopped
    }

    fn accept_libraries(&self, libraries: Libraries) {
        self.send(Call::Libraries(libraries));
    }

    fn is_switch_confirmed(&self, doubt: String) -> Result<bool, MigrateError> {
        self.wait_for(|answer| Call::Switch(doubt, answer))
    }

    fn check_stop(&self) -> Result<(), MigrateError> {
        if self.interrupt.is_requested() || self.calls.is_closed() {
            Err(MigrateError::Stopped)
        } else {
            Ok(())
        }
    }

    fn begin(&self, phase: &'static str, total: u64) {
        self.send(Call::Begin(phase, total));
    }

    fn advance(&self, done: u64, text: String) {
        self.send(Call::Advance(done, text));
    }

    fn end(&self, text: String) {
        self.send(Call::End(text));
    }

    fn say(&self, text: &str) {
        self.send(Call::Print(text.into()));
    }

    fn warn(&self, text: &str) {
        self.send(Call::Warn(text.into()));
    }
}

fn loss_warning(keys: &[(Namespace, u64)], is_resuming: bool) -> String {
    let has = |(namespace, keys): &(Namespace, u64)| {
        format!("namespace {namespace} has {}", numbers::count(*keys, "key"))
    };
    let keys = keys.iter().map(has).collect::<Vec<_>>().join(", ");
    if is_resuming {
        format!(
            "{keys} from an interrupted migration. Resume only if no application has switched to dkc, because its writes would be lost"
        )
    } else {
        format!("{keys}, which the migration deletes")
    }
}

pub(crate) async fn run(session: &mut Session, server: &mut Server, args: Args) -> Result<(), CommandError> {
    let (keeps_existing, with_functions) = (args.keep_existing, args.with_functions);
    let inventory = session.inventory()?;
    if let Some(source) = copy::Source::of(&inventory, &args.from, &server.namespace, &args.without) {
        let files = [&args.password_file, &args.ca_file, &args.cert_file];
        if keeps_existing
            || args.scan
            || args.idle.is_some()
            || args.sentinel.is_some()
            || files.iter().any(|it| it.is_some())
        {
            let message = "a copy from a cluster takes only --without and --with-functions";
            return Err(CommandError::usage(message).next("help data migrate"));
        }
        return copy::run(session, server, source?, with_functions).await;
    }
    if !args.without.is_empty() {
        return Err(
            CommandError::usage("--without needs a registered cluster as the source").next("list cluster")
        );
    }
    let options = options(session, server, args)?;
    check_no_upstream(session, &server.cluster, &options)?;
    check_accepts_writes(server).await?;
    let job = &Arc::new(Job { options, libraries: Mutex::default() });
    if session.settings.dry_run {
        let (mut preview, growth) =
            run_migration_thread(session, server, job, Pass::DryRun, from_redis::dry_run).await?;
        preview.left_out.extend(load_libraries(session, server, job, with_functions).await);
        show_dry_run(session, &server.cluster, &preview)?;
        admit(session, &server.cluster, &preview.databases, &growth, keeps_existing).await?;
        return session.exit_if_pending(!preview.databases.is_empty() || !preview.at_risk.is_empty());
    }
    check_room(session, server, job).await?;
    let directory = session.store.dir().join(DIRECTORY);
    std::fs::create_dir_all(&directory).map_err(|error| file_error("create", &directory, &error))?;
    session.store.keep_out_of_git(DIRECTORY)?;
    let mut report = run_migration_thread(session, server, job, Pass::Copy, from_redis::run).await?;
    report.left_out.extend(load_libraries(session, server, job, with_functions).await);
    finish(session, server, report, keeps_existing)
}

/// Loads the source's function libraries. Returns a message for each library that was not loaded.
async fn load_libraries(session: &mut Session, server: &Server, job: &Job, replaces: bool) -> Vec<String> {
    let found = std::mem::take(&mut *job.libraries.lock().unwrap_or_else(PoisonError::into_inner));
    libraries::load(session, server, &found, libraries::Existing::of(job.options.keeps_existing, replaces))
        .await
}

/// Checks the quotas and the disks before any key is deleted. That reads every key, so it is skipped if
/// the keys clearly fit.
async fn check_room(session: &mut Session, server: &mut Server, job: &Arc<Job>) -> Result<(), CommandError> {
    let outline = run_migration_thread(session, server, job, Pass::Check, from_redis::outline).await?;
    // A migration that resumes must reconnect before the source's backlog overflows.
    if outline.is_copied && !job.options.keeps_existing {
        return Ok(());
    }
    let target = LoadTarget::observe(session, VERB, &server.cluster, outline.namespaces).await?;
    let fits = |memory_bytes: u64| {
        let mut bound = Growth::default();
        bound.add(&server.namespace, b"", memory_bytes.saturating_mul(DISK_BYTES_PER_MEMORY_BYTE), 0);
        target.has_room_for(&bound)
    };
    if !target.has_quota() && outline.memory_bytes.is_some_and(fits) {
        return Ok(());
    }
    let (databases, growth) =
        run_migration_thread(session, server, job, Pass::Check, from_redis::measure).await?;
    admit(session, &server.cluster, &databases, &growth, job.options.keeps_existing).await
}

/// Judges the measured keys against the cluster as it is now.
async fn admit(
    session: &mut Session,
    cluster: &ClusterName,
    databases: &[DatabaseToMigrate],
    growth: &Growth,
    keeps_existing: bool,
) -> Result<(), CommandError> {
    let namespaces = databases.iter().map(|database| database.namespace.clone()).collect();
    let target = LoadTarget::observe(session, VERB, cluster, namespaces).await?;
    if keeps_existing {
        return target.admit(session, growth).await;
    }
    // Both sides can never be equal if a quota evicts keys.
    fail_for_causes(describe_excesses(databases, &target.quotas()))?;
    // The present keys are deleted anyway, for which the migration asks its own question.
    target.risks(growth)?.impact.iter().for_each(|line| session.ui.warn(line));
    Ok(())
}

/// Describes each quota that is smaller than the databases that it counts.
fn describe_excesses(databases: &[DatabaseToMigrate], quotas: &Quotas) -> Vec<String> {
    let excess = |(name, quota): (&Namespace, &_)| {
        let limit = Limit::new(name, *quota, quotas);
        let counted = databases.iter().filter(|database| limit.namespaces().contains(&database.namespace));
        let (bytes, most) = (counted.map(|database| database.bytes).sum(), limit.quota.bytes_max);
        let (size, quota) = (format_size(bytes), format_size(most));
        (bytes > most)
            .then(|| format!("the keys need about {size}, but namespace {name} has a quota of {quota}"))
    };
    quotas.iter().filter_map(excess).collect()
}

fn fail_for_causes(causes: Vec<String>) -> Result<(), CommandError> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(CommandError::unchanged(&codes::MIGRATION, WOULD_FAIL)
        .next(remedy::repeat("remove the cause, and then run the command again"))
        .causes(causes))
}

/// The data that both the shell and the migration's thread use.
struct Job {
    options: Options,
    /// The function libraries that the thread has read from the source.
    libraries: Mutex<Libraries>,
}

/// Runs the migration or its dry run on a thread, and serves its calls until it ends.
async fn run_migration_thread<T: Send + 'static>(
    session: &Session,
    server: &mut Server,
    job: &Arc<Job>,
    pass: Pass,
    work: fn(&Options, &dyn Shell) -> Result<T, MigrateError>,
) -> Result<T, CommandError> {
    let (calls, mut called) = mpsc::unbounded_channel();
    let channel = Channel { calls, interrupt: session.interrupt.clone() };
    let (url, libraries, job) = (&job.options.url, &job.libraries, job.clone());
    let thread = tokio::task::spawn_blocking(move || work(&job.options, &channel));
    let mut requests = Requests {
        session,
        server,
        pass,
        is_connected: true,
        has_started: false,
        switch: Switch::Unasked,
        failure: None,
    };
    let (progress, mut phase) = (session.ui.progress(session.settings.output), None);
    while let Some(call) = called.recv().await {
        // The thread waits for each answer, so sending it cannot fail.
        match call {
            Call::Request(request, answer) => drop(answer.send(requests.send(&request).await)),
            Call::Confirm(warning, answer) => drop(answer.send(requests.confirm(&warning))),
            Call::Switch(doubt, answer) => {
                drop(answer.send(Ok(requests.is_switch_confirmed(&doubt))));
            }
            Call::KeepCopy(reason) => requests.failure = Some(source_loss_error(reason)),
            Call::Libraries(found) => *libraries.lock().unwrap_or_else(PoisonError::into_inner) = found,
            Call::Begin(name, total) => {
                // The migration has recovered from whatever ended the previous phase.
                phase
                    .replace(name)
                    .inspect(|unfinished| progress.end(unfinished, "until the interruption", true));
                progress.begin(name, total);
                requests.has_started = true;
            }
            Call::Advance(done, text) => phase.iter().for_each(|name| progress.advance(name, done, &text)),
            Call::End(text) => phase.take().iter().for_each(|name| progress.end(name, &text, true)),
            Call::Print(text) => session.ui.say(&text),
            Call::Warn(text) => session.ui.warn(&text),
        }
    }
    phase.inspect(|unfinished| progress.end(unfinished, "not finished", false));
    let outcome = thread.await.map_err(|error| CommandError::bug(error.to_string()))?;
    let unproven = (requests.is_connected && !requests.has_started).then_some(url);
    outcome.map_err(|error| requests.failure.unwrap_or_else(|| migrate_error(error, pass, unproven)))
}

/// Serves the thread's requests for the cluster and for the operator.
struct Requests<'r> {
    session: &'r Session,
    server: &'r mut Server,
    pass: Pass,
    is_connected: bool,
    has_started: bool,
    switch: Switch,
    /// The error that has stopped the migration, if it arose on this side.
    failure: Option<CommandError>,
}

/// The operator's answer to the question whether all applications have stopped writing to the source.
enum Switch {
    Unasked,
    DeclinedAt(Instant),
    Confirmed,
}

impl Requests<'_> {
    /// Asks at a terminal. A script is told once what the migration waits for, because `--yes` cannot know.
    fn is_switch_confirmed(&mut self, doubt: &str) -> bool {
        let Session { ui, is_interactive, .. } = self.session;
        match self.switch {
            Switch::Confirmed => return true,
            Switch::DeclinedAt(at) if !is_interactive || at.elapsed() < QUESTION_PAUSE => return false,
            Switch::Unasked | Switch::DeclinedAt(_) => {}
        }
        let is_confirmed = if *is_interactive {
            ui.warn(doubt);
            ui.ask_yes("Have all applications stopped writing to it for good?") == Answer::Yes
        } else {
            ui.warn(&format!(
                "{doubt}, so the migration keeps following it; --idle TIME ends it after a pause"
            ));
            false
        };
        self.switch = if is_confirmed { Switch::Confirmed } else { Switch::DeclinedAt(Instant::now()) };
        is_confirmed
    }

    async fn send(&mut self, request: &ControlRequest) -> Result<ControlReply, MigrateError> {
        let cluster = self.server.cluster.clone();
        let temporary =
            |reason: String| MigrateError::Temporary(format!("{cluster} does not answer: {reason}"));
        if !self.is_connected {
            let found = Server::find(self.session, cluster.clone(), self.server.namespace.clone()).await;
            *self.server = found.map_err(|_| temporary("none of its servers can be reached".into()))?;
        }
        let reply = self.server.request_unchecked(request, REQUEST_TIMEOUT).await;
        self.is_connected = reply.is_ok();
        match reply.map_err(|error| temporary(error.to_string()))? {
            ControlReply::Error { message, is_outcome_unknown, is_unreachable, .. }
                if is_outcome_unknown || is_unreachable =>
            {
                Err(temporary(message))
            }
            reply => server::check_reply(&cluster, reply)
                .map_err(|error| self.stop(error.now(self.pass.state_after_failure()))),
        }
    }

    fn confirm(&mut self, warning: &str) -> Result<(), MigrateError> {
        self.session.ui.warn(warning);
        // The source has begun to use another database. No dry run could have shown this loss.
        if self.has_started && self.session.settings.confirm.is_some() {
            let message = "--confirm does not cover keys that were not at risk when the migration began";
            let error = CommandError::new(&codes::MIGRATION, message).now(UNFINISHED);
            let advice = remedy::repeat("save these keys if you need them, and then run the command again");
            return Err(self.stop(error.next(advice)));
        }
        self.session
            .confirm_word("This overwrites data.", self.server.cluster.as_str())
            .map_err(|error| self.stop(if self.has_started { error.now(UNFINISHED) } else { error }))
    }

    fn stop(&mut self, error: CommandError) -> MigrateError {
        self.failure = Some(error);
        MigrateError::Stopped
    }
}

const WOULD_FAIL: &str = "the migration would fail";
const UNFINISHED: &str =
    "the source is unchanged, and the migration is not finished; do not switch the applications";

/// The purpose of one run of the migration's thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    DryRun,
    /// It only reads, before the keys are copied.
    Check,
    Copy,
}

impl Pass {
    fn state_after_failure(self) -> State {
        match self {
            Pass::DryRun => State::Unchanged,
            Pass::Check => State::UnchangedAnd("do not switch the applications".into()),
            Pass::Copy => UNFINISHED.into(),
        }
    }
}

/// Returns the advice for a source whose first connection has failed.
fn connection_advice(url: &SourceUrl) -> Advice {
    let address = "check that the source runs, and that the URL starts with rediss:// for a TLS port and with redis:// for any other";
    let certificate =
        "if the source requires it, give a client certificate that it trusts with --cert-file and --key-file";
    Advice::from_iter(url.has_tls.then_some(certificate)).and(remedy::repeat(address))
}

/// `unproven` is the source's URL if no work has shown yet that it is right.
fn migrate_error(error: MigrateError, pass: Pass, unproven: Option<&SourceUrl>) -> CommandError {
    let next = match (&error, unproven) {
        (MigrateError::Refused(_), _) => remedy::repeat("remove the cause, and then run the command again"),
        _ if pass == Pass::Copy => {
            remedy::repeat("run the same command again to resume, before any application switches")
        }
        (MigrateError::Temporary(_), Some(url)) => connection_advice(url),
        _ => remedy::repeat("run the command again"),
    };
    let message = if pass == Pass::DryRun { WOULD_FAIL } else { "the migration has failed" };
    let error = match error {
        MigrateError::Stopped => CommandError::new(&codes::INTERRUPTED, "interrupted"),
        other => CommandError::new(&codes::MIGRATION, message).cause(other.to_string()),
    };
    error.now(pass.state_after_failure()).next(next)
}

fn source_loss_error(reason: String) -> CommandError {
    CommandError::new(&codes::COPY_KEPT, "the source may have lost data, and dkc may hold the last copy")
        .cause(reason)
        .now("dkc has kept its keys; they lack whatever the migration had not copied yet")
        .next(
            "to keep them, point the applications at dkc or run data export; to delete them and copy the source as it \
             is now, run the command again with --start-over",
        )
}

fn finish(
    session: &Session,
    server: &Server,
    report: Report,
    keeps_existing: bool,
) -> Result<(), CommandError> {
    let (keys, namespace) = (numbers::count(report.keys, "key"), &server.namespace);
    if !report.left_out.is_empty() {
        return Err(CommandError::new(&codes::DATA_REFUSED, "a part of the source is left out")
            .now("everything else has moved; switch only if the applications do not need these")
            .causes(report.left_out));
    }
    if report.keys == 0 && !keeps_existing {
        session.ui.warn(&format!("the source has no keys to move, so namespace {namespace} is empty"));
        return Ok(());
    }
    session.ui.say(&if keeps_existing {
        let resets = upstream_resets(&session.inventory()?, server);
        format!("{keys} stored in namespace {namespace}. Its pairs no longer need their upstream: {resets}")
    } else {
        format!(
            "both sides are equal: {keys}. If the applications have stopped writing, point them at namespace {namespace} now. \
             Otherwise run this command again"
        )
    });
    Ok(())
}

/// Returns the commands that remove the upstream from each pair of the server's namespace.
fn upstream_resets(inventory: &Inventory, server: &Server) -> String {
    let mut commands = String::new();
    for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster == server.cluster) {
        for pair in slave.pairs.iter().filter(|it| it.upstream.is_some() && it.namespace == server.namespace)
        {
            commands += &format!("modify pair --id {id} --listen {} --reset upstream; ", word(&pair.listen));
        }
    }
    format!("{commands}deploy -n {}", server.cluster)
}

fn show_dry_run(session: &Session, cluster: &ClusterName, preview: &Preview) -> Result<(), CommandError> {
    let quotas = super::namespaces::quotas(&session.inventory()?, cluster);
    let mut causes: Vec<String> = preview.left_out.iter().map(|line| format!("left out: {line}")).collect();
    for database in &preview.databases {
        let (keys, namespace) = (numbers::count(database.keys, "key"), &database.namespace);
        session
            .ui
            .say(&format!("would move {keys} of database {} into namespace {namespace}", database.number));
    }
    causes.extend(describe_excesses(&preview.databases, &quotas));
    if !preview.at_risk.is_empty() {
        let warning = loss_warning(&preview.at_risk, preview.is_resuming);
        session.ui.warn(&format!("{warning}. In a script, confirm that with --confirm {cluster}"));
    }
    fail_for_causes(causes)?;
    if preview.databases.is_empty() {
        session.ui.warn("the source has no keys to move");
    }
    Ok(())
}

/// Refuses a standby or a fenced cluster. A server that does not know the question belongs to neither.
/// Returns the cluster's standby, if it has one.
async fn check_accepts_writes(server: &mut Server) -> Result<Option<ClusterId>, CommandError> {
    let reply = server.request_unchecked(&FeedRequest::Role.to_control(), REQUEST_TIMEOUT).await;
    let cluster = &server.cluster;
    let reply = reply.map_err(|error| {
        CommandError::unchanged(&codes::NO_SERVER, format!("{cluster} does not answer: {error}"))
            .next(format!("status cluster -n {cluster}"))
    })?;
    match FeedReply::of_control(reply) {
        FeedReply::Role(view) if view.role != ClusterRole::Primary => Err(CommandError::unchanged(
            &codes::REFUSED,
            format!("{cluster} is a standby or fenced, and accepts no writes"),
        )
        .next(format!("migrate into its primary, which standby status -n {cluster} shows"))),
        FeedReply::Role(view) => Ok(view.partner),
        _ => Ok(None),
    }
}

/// Refuses to overwrite a namespace that applications already use through a pair with an upstream, or to
/// fill it from another database than that pair's.
fn check_no_upstream(
    session: &Session,
    cluster: &ClusterName,
    options: &Options,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let pairs =
        inventory.slaves.values().filter(|slave| slave.cluster == *cluster).flat_map(|slave| &slave.pairs);
    let mut fetching = pairs.filter(|pair| pair.upstream.is_some() && pair.namespace == options.namespace);
    let pair = match fetching.next() {
        Some(pair) => pair,
        None if options.keeps_existing => {
            let message = format!(
                "--keep-existing needs a pair with an upstream, and namespace {} has none",
                options.namespace
            );
            return Err(CommandError::unchanged(&codes::REFUSED, message)
                .next(remedy::omit("--keep-existing", "omit --keep-existing")));
        }
        None => return Ok(()),
    };
    if options.keeps_existing {
        let database = pair.upstream_access.as_ref().and_then(|access| access.database).unwrap_or(0);
        if options.url.database.unwrap_or(0) == u64::from(database) {
            return Ok(());
        }
        let message = format!("the pair of namespace {} fetches from database {database}", options.namespace);
        return Err(
            CommandError::unchanged(&codes::REFUSED, message).next(format!("end the URL with /{database}"))
        );
    }
    let message = format!(
        "namespace {} has a pair with an upstream, so applications may already write to it",
        options.namespace
    );
    Err(CommandError::unchanged(&codes::REFUSED, message)
        .next(format!("data migrate --from {} --keep-existing", word(&options.url.to_string()))))
}

fn options(session: &Session, server: &Server, args: Args) -> Result<Options, CommandError> {
    let usage = |message: String| CommandError::unchanged(&codes::USAGE, message);
    let mut url: SourceUrl =
        args.from.parse().map_err(|reason| usage(format!("invalid --from: {reason}")))?;
    if let Some(path) = &args.password_file {
        // With a password file, a single word before the `@` can only be the user.
        url.user = url.user.or(url.password.filter(|_| !args.from.contains("//:")));
        url.password = Some(read_password_file(path)?);
    }
    for (option, file) in [("--ca-file", &args.ca_file), ("--cert-file", &args.cert_file)] {
        if file.is_some() && !url.has_tls {
            return Err(usage(format!("{option} needs a URL that starts with rediss://")));
        }
    }
    let state_name = format!("{}-{}.json", server.cluster, hex::encode(server.namespace.as_str()));
    Ok(Options {
        url,
        sentinel: args.sentinel,
        sentinel_password: args.sentinel_password_file.as_deref().map(read_password_file).transpose()?,
        ca_file: args.ca_file,
        client_certificate: args.cert_file.map(|chain| (chain.clone(), args.key_file.unwrap_or(chain))),
        namespace: server.namespace.clone(),
        value_max_bytes: server.value_max_bytes,
        idle: args.idle.unwrap_or(IDLE_DEFAULT),
        awaits_clients: args.idle.is_none(),
        scans: args.scan,
        keeps_existing: args.keep_existing,
        starts_over: args.start_over,
        state_file: session.store.dir().join(DIRECTORY).join(state_name),
    })
}

/// Reads the first line of a file.
fn read_password_file(path: &Path) -> Result<String, CommandError> {
    let line = secrets::read_first_line(path, PASSWORD_FILE_MAX_BYTES)
        .map_err(|error| file_error("read", Path::new(&secrets::file_name(path)), &error))?;
    let empty = || CommandError::usage(format!("the first line of {} is empty", path.display()));
    Some(line).filter(|line| !line.is_empty()).ok_or_else(empty)
}

fn file_error(message: &str, path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::unchanged(&codes::MIGRATION, format!("cannot {message} {}", path.display()))
        .cause(error.to_string())
}
