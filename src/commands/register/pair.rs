//! `register pair` adds a listener to a slave. This module also has the options and helpers that other
//! commands use for pairs.

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use dkc_base::ids::{Namespace, NodeAddress, SlaveId};
use dkc_cluster::config::{
    Emulation, PairCache, PairCertificate, PasswordHash, Protocol, UpstreamAccess, UpstreamWrites,
    password_text,
};
use dkc_inventory::edit::{self, Change, EditError, EditOutcome, RegisterPair};
use dkc_inventory::model::Inventory;
use serde::Serialize;

use super::login;
use super::namespace_kind::Candidates;
use crate::commands::playground::RedisPair;
use crate::errors::{CommandError, remedy};
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::arguments::parse_duration;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  register pair --id 0\n  register pair --id 0 --protocol redis --one-slot --listen /run/app/redis.sock --socket-group www-data\n  register pair --id 0 --protocol redis --spread --namespace cache\n  register pair --id 0 --protocol redis --emulate cluster\n  register pair --id 0 --listen 10.0.0.5:11211 --password\n  register pair --id 0 --upstream 10.0.0.9:11211 --upstream-writes both\n  register pair --id 0 --read any --staleness-max 2s\n  register pair --id 0 --cache-bytes 67108864"
)]
pub struct Args {
    /// Slave id
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: SlaveId,
    /// Address to listen on, or a Unix socket path (default: 127.0.0.1:11211, for redis 127.0.0.1:6379)
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// Group whose members may connect to the Unix socket (default: only the slave's user may)
    #[arg(long, value_name = "GROUP")]
    pub socket_group: Option<String>,
    /// Generate a password and print it once. Clients must then use TLS. Required unless the pair listens on
    /// loopback or a Unix socket
    #[arg(long)]
    pub password: bool,
    /// Serve the keys without a password, although all other pairs of the namespace have one
    #[arg(long, conflicts_with = "password")]
    pub no_password: bool,
    /// Protocol for applications (default: memcache)
    #[arg(long, value_name = "PROTOCOL", value_parser = protocol())]
    pub protocol: Option<Protocol>,
    /// Namespace for applications (default: default)
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
    /// Keep all keys in one slot, so that commands, scripts and job queues never fail with CROSSSLOT. One
    /// server leads the whole namespace, which is named {NS}. At the prompt, this is the default for a Redis
    /// pair without --namespace
    #[arg(long)]
    pub one_slot: bool,
    /// Spread the keys over all servers (the default for a new --namespace without braces). Scripts must
    /// declare their keys. modify namespace changes the layout later
    #[arg(long, conflicts_with = "one_slot")]
    pub spread: bool,
    /// Answer the clients of Redis Cluster (cluster), or of a Sentinel with a master of this name
    /// (sentinel:NAME)
    #[arg(long, value_name = "KIND")]
    pub emulate: Option<Emulation>,
    /// Keep MSET, MGET, DEL and similar commands atomic across slots on a pair with a cache. It needs --read
    /// leader
    #[arg(long)]
    pub atomic: bool,
    /// An existing memcached or Redis to migrate from. The slave fetches missing keys from it
    #[arg(long, value_name = "HOST:PORT", value_parser = upstream)]
    pub upstream: Option<NodeAddress>,
    /// Where writes go while there is an upstream (default: cluster)
    #[arg(long, value_name = "WHERE", value_parser = upstream_writes())]
    pub upstream_writes: Option<UpstreamWrites>,
    #[command(flatten)]
    pub certificate: CertificateArgs,
    #[command(flatten)]
    pub access: UpstreamAccessArgs,
    #[command(flatten)]
    pub near: ReadPolicyArgs,
}

/// The operator's own certificate for a pair.
#[derive(Debug, clap::Args)]
pub struct CertificateArgs {
    /// Present your own certificate: a PEM file on the slave's host, which the slave reads again when it is
    /// renewed
    #[arg(long, value_name = "PATH")]
    cert_file: Option<String>,
    /// File on the slave's host with the certificate's private key (default: the file of --cert-file)
    #[arg(long, value_name = "PATH", requires = "cert_file")]
    key_file: Option<String>,
}

impl CertificateArgs {
    pub(crate) fn files(self) -> Option<PairCertificate> {
        Some(PairCertificate { cert_file: self.cert_file?, key_file: self.key_file })
    }
}

/// How the slave connects to an upstream.
#[derive(Debug, clap::Args)]
pub struct UpstreamAccessArgs {
    /// File on the slave's host with the upstream's password
    #[arg(long, value_name = "PATH")]
    upstream_password_file: Option<String>,
    /// User name for the upstream
    #[arg(long, value_name = "NAME")]
    upstream_user: Option<String>,
    /// Connect to the upstream with TLS, and trust the CA certificates in this file on the slave's host
    #[arg(long, value_name = "PATH")]
    upstream_ca_file: Option<String>,
    /// Database of the upstream (default: 0)
    #[arg(long, value_name = "NUMBER")]
    upstream_database: Option<u16>,
    /// The upstream is a Sentinel: use its master of this name
    #[arg(long, value_name = "NAME")]
    upstream_sentinel: Option<String>,
    /// The upstream is a node of a Redis Cluster
    #[arg(long)]
    upstream_cluster: bool,
    /// More Sentinels or cluster nodes to ask when the first one is down; repeatable, or separated by commas
    #[arg(long, value_name = "HOST:PORT", value_parser = upstream, value_delimiter = ',')]
    upstream_seed: Vec<NodeAddress>,
    /// File on the slave's host with the Sentinels' password, if it differs from the primary's
    #[arg(long, value_name = "PATH")]
    upstream_sentinel_password_file: Option<String>,
    /// User name for the Sentinels
    #[arg(long, value_name = "NAME")]
    upstream_sentinel_user: Option<String>,
}

impl From<UpstreamAccessArgs> for UpstreamAccess {
    fn from(given: UpstreamAccessArgs) -> UpstreamAccess {
        UpstreamAccess {
            user: given.upstream_user,
            password_file: given.upstream_password_file,
            ca_file: given.upstream_ca_file,
            database: given.upstream_database,
            sentinel: given.upstream_sentinel,
            cluster: given.upstream_cluster,
            seeds: given.upstream_seed,
            sentinel_user: given.upstream_sentinel_user,
            sentinel_password_file: given.upstream_sentinel_password_file,
        }
    }
}

/// Reads that need not go to the leader.
#[derive(Debug, clap::Args)]
pub struct ReadPolicyArgs {
    /// Which replica answers reads (default: leader)
    #[arg(long, value_name = "REPLICA")]
    pub read: Option<ReadReplica>,
    /// With --read any: how far out of date a read may be (default: 2s)
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "read")]
    pub staleness_max: Option<Duration>,
    /// Size of the slave's cache of recently read values; 0 disables it (default: 0)
    #[arg(long, value_name = "BYTES", value_parser = crate::words::arguments::parse_size)]
    pub cache_bytes: Option<u64>,
    /// With --cache-bytes: how long a cached value may be out of date. Writes normally invalidate it at once
    /// (default: 1s)
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "cache_bytes")]
    pub cache_ttl: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ReadReplica {
    /// The leader: a read sees every earlier write
    Leader,
    /// The fastest replica: a read is at most --staleness-max out of date
    Any,
}

const STALENESS_DEFAULT: Duration = Duration::from_secs(2);
/// The TTL matters only when an invalidation is missed, as during a leader failover, which takes about a
/// second anyway.
const CACHE_TTL_DEFAULT: Duration = Duration::from_secs(1);

/// Converts to milliseconds, saturating. Validation later rejects an excessive value and names the allowed
/// range.
fn saturating_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

impl ReadPolicyArgs {
    pub fn staleness_max_ms(&self) -> Change<u32> {
        match self.read {
            None => Change::Keep,
            Some(ReadReplica::Leader) => Change::Reset,
            Some(ReadReplica::Any) => {
                Change::Set(saturating_ms(self.staleness_max.unwrap_or(STALENESS_DEFAULT)))
            }
        }
    }

    pub fn cache(&self) -> Change<PairCache> {
        match self.cache_bytes {
            None => Change::Keep,
            Some(0) => Change::Reset,
            Some(bytes) => Change::Set(PairCache {
                bytes,
                ttl_ms: saturating_ms(self.cache_ttl.unwrap_or(CACHE_TTL_DEFAULT)),
            }),
        }
    }
}

/// Parses an upstream's address. The port is required, because dkc's default node port would be wrong for
/// memcached or Redis.
pub(crate) fn upstream(word: &str) -> Result<NodeAddress, String> {
    if word.contains(',') {
        return Err("give one address here, and more Sentinels or cluster nodes with --upstream-seed".into());
    }
    let (host, port) = dkc_resp::topology::host_and_port(word).map_err(|error| error.to_string())?;
    Ok(NodeAddress { host, port: port.ok_or("name its port, too, as in 10.0.0.9:11211")? })
}

/// Returns the parser for `--upstream-writes`.
pub(crate) fn upstream_writes() -> impl TypedValueParser<Value = UpstreamWrites> {
    let value = |writes: UpstreamWrites, help| PossibleValue::new(writes.name()).help(help);
    PossibleValuesParser::new([
        value(UpstreamWrites::Cluster, "To the cluster only; the upstream is not changed"),
        value(UpstreamWrites::Both, "To the cluster, and then to the upstream"),
    ])
    .map(|word| if word == "both" { UpstreamWrites::Both } else { UpstreamWrites::Cluster })
}

/// Returns the parser for `--protocol`, which accepts the protocols that slaves of this release support.
pub(crate) fn protocol() -> impl TypedValueParser<Value = Protocol> {
    let value = |protocol: &Protocol| {
        PossibleValue::new(protocol.name()).alias(protocol.alias()).help(protocol.explanation())
    };
    PossibleValuesParser::new(Protocol::ALL.iter().map(value))
        .map(|word| Protocol::named(&word).expect("only possible values get here"))
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let password = NewPassword::generate_if(args.password)?;
    let is_named = args.namespace.is_some();
    let mut namespace = args.namespace.unwrap_or_default();
    if args.one_slot {
        namespace = one_slot(namespace)?;
    }
    if args.spread {
        check_spread(&namespace)?;
    }
    let is_undecided = args.protocol == Some(Protocol::Redis)
        && !args.spread
        && namespace.tag().is_none()
        && args.emulate != Some(Emulation::Cluster);
    // The data of a Redis Cluster may be too large for one server.
    if is_undecided && !args.access.upstream_cluster {
        let chosen = prompt_namespace(session, args.id, namespace.clone(), is_named).await?;
        if chosen.tag().is_some() && !session.is_at_prompt {
            let text = format!("add --one-slot for {chosen}, or --spread for {namespace}");
            return Err(CommandError::usage("in a script, this pair needs --one-slot or --spread")
                .next(remedy::add(&["--one-slot"], text)));
        }
        namespace = chosen;
    }
    let note = is_undecided.then(|| match namespace.tag() {
        Some(_) => one_slot_note(&namespace),
        None => spread_note(&namespace),
    });
    let request = RegisterPair {
        id: args.id,
        listen: args.listen,
        protocol: args.protocol,
        namespace: Some(namespace.clone()),
        upstream_access: args.access.into(),
        upstream: args.upstream,
        upstream_writes: args.upstream_writes,
        staleness_max_ms: args.near.staleness_max_ms().given(),
        cache: args.near.cache().given(),
        password: password.as_ref().map(NewPassword::hash),
        may_be_open: args.no_password,
        emulate: args.emulate,
        is_atomic: args.atomic,
        socket_group: args.socket_group,
        certificate: args.certificate.files(),
    };
    edit_pair(session, password, |inventory| {
        let mut edited = edit::register_pair(inventory, &request)?;
        if edited.is_changed {
            edited.lines.extend(note.clone());
            if request.protocol == Some(Protocol::Redis) {
                edited.lines.extend(other_kind_note(inventory, request.id, &namespace));
            }
        }
        Ok(edited)
    })
}

/// Refuses `--spread` for a one-slot namespace.
pub(crate) fn check_spread(namespace: &Namespace) -> Result<(), CommandError> {
    if namespace.tag().is_none() {
        return Ok(());
    }
    let message = format!("namespace {namespace} begins with a tag, so all its keys are in one slot");
    Err(CommandError::usage(message).next(remedy::omit("--spread", "omit --spread, or the braces")))
}

/// Returns the one-slot namespace for a name: `app` becomes `{app}`. A name that begins with a tag is
/// unchanged.
pub(crate) fn one_slot(namespace: Namespace) -> Result<Namespace, CommandError> {
    if namespace.tag().is_some() {
        return Ok(namespace);
    }
    format!("{{{namespace}}}")
        .parse()
        .map_err(|error: dkc_base::ids::BadWord| CommandError::usage(error.to_string()))
}

/// Returns the namespace that a plain name means at the prompt.
async fn prompt_namespace(
    session: &Session,
    id: SlaveId,
    spread: Namespace,
    prefers_spread: bool,
) -> Result<Namespace, CommandError> {
    // The name may be too long for braces.
    let Ok(one_slot) = one_slot(spread.clone()) else { return Ok(spread) };
    let inventory = session.inventory()?;
    // A playground's built-in pair must not make the command fail.
    let without_built_in = RedisPair::load(session.store.dir()).and_then(|pair| pair.remove_from(&inventory));
    let inventory = without_built_in.unwrap_or(inventory);
    let cluster = inventory.slaves.get(&id).map(|slave| &slave.cluster);
    Candidates { spread, one_slot, prefers_spread }.choose(session, &inventory, cluster).await
}

fn one_slot_note(namespace: &Namespace) -> String {
    format!(
        "note: this pair uses the one-slot namespace {namespace}, where all commands and scripts work.\n  \
         Its keys must fit on one server. Outside the prompt, pass --one-slot to get the same namespace."
    )
}

/// Names a Redis pair of the same cluster whose namespace differs from a new pair's only in its braces.
fn other_kind_note(inventory: &Inventory, id: SlaveId, namespace: &Namespace) -> Option<String> {
    let bare = |name: &Namespace| name.as_str().replace(['{', '}'], "");
    let cluster = &inventory.slaves.get(&id)?.cluster;
    let slaves = inventory.slaves.values().filter(|slave| slave.cluster == *cluster);
    let pairs = slaves.flat_map(|slave| &slave.pairs).filter(|pair| pair.protocol == Protocol::Redis);
    let other =
        pairs.map(|pair| &pair.namespace).find(|name| *name != namespace && bare(name) == bare(namespace))?;
    Some(format!("note: this pair uses {namespace}, and does not see the keys of the Redis pair for {other}"))
}

/// Explains the default to an operator who chose neither `--one-slot` nor `--spread`.
fn spread_note(namespace: &Namespace) -> String {
    format!(
        "note: this pair spreads its keys over all servers. Scripts with undeclared keys, as in BullMQ, fail\n  \
         with CROSSSLOT, and busy job queues are faster with --one-slot. To switch once the cluster runs:\n    \
         modify namespace {namespace} --one-slot\n  \
         Pass --spread to keep the default without this note."
    )
}

/// The text of a password. It is never written to a file, journal or log.
pub(crate) struct NewPassword(pub String);

impl NewPassword {
    pub(crate) fn generate_if(is_wanted: bool) -> Result<Option<NewPassword>, CommandError> {
        is_wanted.then(NewPassword::generate).transpose()
    }

    pub(crate) fn generate() -> Result<NewPassword, CommandError> {
        loop {
            let password = password_text(&dkc_net::tls::new_secret().map_err(CommandError::bug)?);
            // Command-line tools would take a leading dash for an option.
            if !password.starts_with('-') {
                return Ok(NewPassword(password));
            }
        }
    }

    pub(crate) fn hash(&self) -> PasswordHash {
        PasswordHash::of(self.0.as_bytes())
    }
}

/// Edits a pair in the inventory, and prints the new password if the edit stored it.
pub(crate) fn edit_pair(
    session: &Session,
    password: Option<NewPassword>,
    edit: impl Fn(&Inventory) -> Result<EditOutcome, EditError>,
) -> Result<(), CommandError> {
    let (hash, mut is_stored) = (password.as_ref().map(NewPassword::hash), false);
    session.edit(|inventory| {
        let edited = match RedisPair::load(session.store.dir()) {
            Some(built_in) => built_in.edit_ignoring_built_in_pair(inventory, edit)?,
            None => edit(inventory)?,
        };
        let mut pairs = edited.inventory.slaves.values().flat_map(|slave| &slave.pairs);
        is_stored = pairs.any(|pair| pair.password_sha256 == hash);
        Ok(edited)
    })?;
    if let Some(NewPassword(password)) = password.filter(|_| is_stored && !session.settings.dry_run) {
        print_password(session, &password);
        if session.is_on_screen() {
            login::instructions(&session.inventory()?, &password)
                .iter()
                .for_each(|line| session.ui.data_line(line));
        }
    }
    Ok(())
}

/// Prints a new password. A terminal gets a label, and a pipe gets only the password.
pub(crate) fn print_password(session: &Session, password: &str) {
    #[derive(Serialize)]
    struct PasswordOutput<'a> {
        password: &'a str,
    }
    if session.is_on_screen() {
        return session.ui.data_line(&format!("Password:  {password}     (shown only once)"));
    }
    if session.settings.output.is_none() {
        return session.ui.data_line(password);
    }
    session.show(Format::Table, &Listing::of(&["password"], [PasswordOutput { password }]));
}
