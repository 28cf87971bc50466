//! `data` lets an operator inspect and correct the keys of a cluster. A value of `-` is read from standard
//! input, which keeps it out of the process list.

mod attributes;
mod cas;
mod collections;
mod companion;
mod export;
mod export_rdb;
mod export_sink;
mod export_snapshot;
mod forms;
mod import;
mod keys;
pub(crate) mod migrate;
pub(crate) mod namespaces;
mod outcome;
mod prompt;
pub(crate) mod queue;
pub(crate) mod redis;
pub(crate) mod sealed;
mod server;
pub(crate) mod sub;
mod usage;
pub(crate) mod user;
pub(crate) mod values;
mod watch;

use std::time::Duration;

pub(crate) use attributes::HISTORY_MAX;
use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::text::quoted;
use dkc_cluster::control::DataRequest;
use dkc_kv::{Command, Expiry, Reply, StoreMode, Value, Write};
use outcome::{print, print_done, print_number, print_outcome};
pub(crate) use prompt::keys_with_prefix;
pub(crate) use redis::{remaining_syntax, syntax, syntax_error};
use sealed::{DecryptArgs, EncryptArgs};
pub(crate) use server::Server;
pub(crate) use sub::TREE_KEYS_MAX;
use values::{Style, ValueArgs};

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::words::arguments::{CLUSTER, OptionalCluster};
use crate::words::behaviour::{Behaviour, DryRun, Nested, NoDryRun, Read, Remote};
use crate::words::syntax::{Mark, Owner, Shape, Syntax};

/// Maximum number of keys in one request for a key listing.
const KEYS_PAGE: u32 = 1000;

/// Read and write keys of a cluster
#[derive(Debug, clap::Args)]
#[command(
    mut_arg(CLUSTER, |arg| arg.global(true)),
    after_help = "Without an operation, `data` opens a prompt for the keys of one cluster. Any Redis command works as an \
                  operation too, as in data hset user:1 name Ann.\n\n\
                  EXAMPLES\n  data set -n c0 test-key test-value\n  data print -n c0 test-key\n  data keys -n c0 --prefix user: --limit 20\n  \
                  data incr -n c0 counter 5\n  data sub set -n c0 user:1 user:1/mail ann@example.org\n  data queue push -n c0 jobs first\n  \
                  data export -n c0 --to c0.jsonl\n  data import -n c1 c0.jsonl"
)]
#[command(add = verb_syntax().mark(Mark::NotOnPage))]
pub struct Args {
    #[command(subcommand)]
    pub command: Option<DataCommand>,
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Namespace (default: the one shown in the prompt; in a script, "default")
    #[arg(long, value_name = "NS", global = true)]
    pub namespace: Option<Namespace>,
}

fn verb_syntax() -> Syntax {
    const BY_PREFIX: &str = "dkc cannot delete by prefix; list the keys, and pass them to data rm";
    Syntax::new()
        .verbs("cli")
        .nouns("key")
        .shares("keys", forms::owner_of_bare_keys)
        .mark(Mark::TakesText)
        .search("shell repl query")
        .idiom("get CLUSTER KEY", "print -n CLUSTER KEY")
        .at_prompt()
        .idiom("get KEY --prefix", "export --prefix KEY")
        .idiom("get --prefix KEY", "export --prefix KEY")
        .idiom("get KEY --prefix --keys-only", "keys --prefix KEY")
        .idiom("get --prefix KEY --keys-only", "keys --prefix KEY")
        .idiom("get --prefix --keys-only KEY", "keys --prefix KEY")
        .idiom("get KEY --print-value-only", "print KEY --raw")
        .idiom("watch KEY --prefix?", "watch --prefix KEY")
        .idiom("watch --prefix|key KEY", "watch --prefix KEY")
        .refuse("#remove KEY --prefix", BY_PREFIX, "data keys --prefix KEY\nhelp data rm")
        .refuse("#remove --prefix KEY", BY_PREFIX, "data keys --prefix KEY\nhelp data rm")
        .refuse(
            "#remove all? keys matching? GLOB",
            "dkc cannot delete by pattern; list the keys, and pass them to data rm",
            "data run keys GLOB\nhelp data rm",
        )
        .at_prompt()
        .idiom("read|lookup key? KEY", "print KEY")
        .idiom("write|store key? KEY VALUE", "set KEY VALUE")
        .refuse("set key KEY VALUE", "set takes only a key and a value", "data set KEY VALUE")
        .idiom("show|view|display keys", "keys")
        .idiom("#show? keys of|in? app? APP", "APP keys")
        .at_prompt()
        .idiom("count|dbsize keys? of|in? app? APP", "APP count")
        .idiom("data? usage of|for? app? APP", "APP usage")
        .idiom("#show all keys", "keys")
        .idiom("redis-cli? scan|--scan", "keys")
        .idiom("how many keys|records", "count")
        .topic("#key record", "stored", "count")
        .idiom("where is key? KEY", "locate KEY")
        .idiom("which #server|#tablet has|holds|owns key? KEY", "locate KEY")
        .idiom("export|dump all? keys|data to FILE", "export --to FILE")
        .idiom("export|dump CLUSTER to FILE", "export -n CLUSTER --to FILE")
        .refuse(
            "export CLUSTER PATH",
            "dkc cannot tell whether you mean the cluster's keys or its definition",
            "data export -n CLUSTER --to PATH\nshow cluster CLUSTER",
        )
        .idiom("import keys|data? from FILE", "import FILE")
        .refuse(
            "create|add|new user KEY",
            "a user belongs to a namespace, and needs a password and rules",
            "help data user set\nhelp register app",
        )
        .at_prompt()
        .refuse("lease ...", "dkc has no leases; give each key a time to live", "help EXPIRE")
        .refuse("txn|begin|transaction", "a transaction begins with MULTI and ends with EXEC", "help MULTI")
        .idiom("set KEY VALUE --ttl|--ex|--expire|--expires TIME", "set KEY VALUE --expires TIME")
        .idiom("increment KEY", "run incr KEY")
        .idiom("decrement KEY", "run decr KEY")
        .idiom("export data", "export")
        .at_prompt()
}

#[derive(Debug, clap::Subcommand)]
pub enum DataCommand {
    /// Store a value
    #[command(
        after_help = "EXAMPLES\n  data set -n c0 k v --expires 60s\n  data set -n c0 photo --file photo.jpg\n  \
                            data set -n c0 k v --history 10\n  data set -n c0 secret --file letter.txt --encrypt"
    )]
    #[command(add = Syntax::new().verbs("put").shares("set", forms::owner_of_set).search("write insert"))]
    Set {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[command(flatten)]
        given: ValueArgs,
        /// Time to live, such as 60s
        #[arg(long, alias = "ttl", value_name = "TIME", value_parser = crate::words::arguments::parse_time_to_live)]
        expires: Option<std::time::Duration>,
        /// Client flags stored with the value
        #[arg(long, default_value_t = 0)]
        flags: u32,
        /// Only if the key does not exist
        #[arg(long, conflicts_with = "replace")]
        add: bool,
        /// Only if the key exists
        #[arg(long)]
        replace: bool,
        /// Only if the key still has this version (`data print --long` shows it)
        #[arg(long, value_name = "VERSION", conflicts_with_all = ["add", "replace"])]
        cas: Option<u64>,
        /// Keep the replaced value, and at most COUNT earlier values in all (data history prints them)
        #[arg(long, value_name = "COUNT", conflicts_with_all = ["add", "replace", "cas", "flags"],
            value_parser = clap::value_parser!(u64).range(1..=attributes::HISTORY_MAX))]
        history: Option<u64>,
        #[command(flatten)]
        encrypt: EncryptArgs,
    },
    /// Print a key's value, of any type
    #[command(
        visible_alias = "get",
        after_help = "EXAMPLES\n  data print -n c0 k\n  data print -n c0 k --hex\n  data print -n c0 photo --raw > photo.jpg\n  \
                      data print -n c0 user:1 --all\n  data print -n c0 secret --decrypt"
    )]
    #[command(add = Syntax::new().verbs("print").search("read lookup"))]
    Print {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        /// Include version, flags and expiry
        #[arg(long, conflicts_with_all = ["raw", "hex"])]
        long: bool,
        /// Also print its sub-keys, and theirs
        #[arg(long, conflicts_with_all = ["long", "raw"])]
        all: bool,
        /// Maximum number of elements of a list, hash, set, sorted set or stream (default: 100 on a terminal;
        /// otherwise all, and more than 100,000 are an error)
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=collections::ELEMENTS_MAX))]
        limit: Option<u32>,
        #[command(flatten)]
        style: Style,
        #[command(flatten)]
        decrypt: DecryptArgs,
    },
    /// Remove keys
    #[command(add = Syntax::new().shares("del", |_, keys, _| Owner::redis_if(!keys.is_empty())))]
    Rm {
        #[arg(required = true, value_name = "KEY", add = crate::words::complete::keys())]
        keys: Vec<String>,
        /// Also remove their sub-keys, and theirs
        #[arg(long)]
        all: bool,
    },
    /// Rename a key; its sub-keys and earlier values go with it
    #[command(
        after_help = "EXAMPLES\n  data rename -n c0 {u1}old {u1}new\n  data rename -n c0 {u1}old {u1}new --parent users"
    )]
    Rename {
        #[arg(add = crate::words::complete::keys())]
        old: String,
        new: String,
        /// Only if no key has the new name
        #[arg(long)]
        keep_existing: bool,
        /// Also change the name in this key's list of sub-keys
        #[arg(long, value_name = "KEY", add = crate::words::complete::keys())]
        parent: Option<String>,
    },
    /// Show a key's attributes: type, size, version, times, cipher, number of sub-keys and earlier values
    #[command(
        visible_alias = "attributes",
        after_help = "EXAMPLES\n  data attr -n c0 k\n  data attr -n c0 jobs -o json"
    )]
    Attr {
        #[arg(add = crate::words::complete::keys())]
        key: String,
    },
    /// Print the values that `data set --history` replaced, the latest first
    #[command(after_help = "EXAMPLES\n  data set -n c0 k v2 --history 10\n  data history -n c0 k")]
    History {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[command(flatten)]
        style: Style,
        #[command(flatten)]
        decrypt: DecryptArgs,
    },
    #[command(subcommand)]
    Sub(sub::SubCommand),
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    #[command(subcommand, visible_alias = "kqueue")]
    Keyqueue(queue::KeyQueueCommand),
    Cas(cas::Args),
    /// Add to a number
    Incr {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[arg(default_value_t = 1, allow_negative_numbers = true, value_parser = parse_unsigned)]
        by: u64,
    },
    /// Subtract from a number; the result is never below 0
    Decr {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[arg(default_value_t = 1, allow_negative_numbers = true, value_parser = parse_unsigned)]
        by: u64,
    },
    /// Change when a key expires
    Touch {
        #[arg(add = crate::words::complete::keys())]
        key: String,
        /// Time to live, such as 60s; omit it to remove the expiry
        #[arg(value_name = "TIME", value_parser = crate::words::arguments::parse_time_to_live)]
        expires: Option<std::time::Duration>,
    },
    /// List keys
    #[command(add = keys_syntax())]
    Keys {
        /// Only keys with this prefix
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// Maximum number of keys (default: 1000 on a terminal, otherwise all)
        #[arg(long)]
        limit: Option<u32>,
    },
    /// Count keys and bytes
    #[command(add = Syntax::new().verbs("count").search("size"))]
    Count,
    /// Show the keys, the size, the share without expiry and the largest key of each prefix
    #[command(add = Syntax::new().search("bigkeys memkeys prefixes space"))]
    Usage(usage::Args),
    /// Write all keys with their values, as lines of JSON, as commands or as an RDB file
    #[command(add = Syntax::new().verbs("export").synonyms("backup save").main("to", Shape::Any))]
    Export(export::Args),
    /// Store the keys of an export, or of an RDB or append-only file of Redis or Valkey
    #[command(add = import_syntax())]
    Import(import::Args),
    /// Move the keys of a running Redis or Valkey until the applications switch, or copy another cluster's
    #[command(add = Syntax::new().verbs("migrate").main("from", Shape::Any).search("replicaof slaveof"))]
    Migrate(migrate::Args),
    /// Print every change of the namespace as a line of JSON, until Ctrl-C
    #[command(add = Syntax::new().shares("watch", forms::owner_of_watch).search("cdc changefeed"))]
    Watch(watch::Args),
    #[command(subcommand)]
    User(user::UserCommand),
    /// Show the slot, the tablet and the servers of keys
    #[command(after_help = "EXAMPLES\n  data locate -n c0 user:1")]
    #[command(add = Syntax::new().verbs("locate where which whereis").synonyms("where which whereis owner"))]
    Locate {
        #[arg(required = true, value_name = "KEY", add = crate::words::complete::keys())]
        keys: Vec<String>,
    },
    /// Send any Redis command, as redis-cli does
    #[command(add = run_syntax())]
    Run(redis::Args),
}

fn run_syntax() -> Syntax {
    Syntax::new()
        .verbs("redis redis-cli")
        .mark(Mark::TakesRedisCommand)
        .search("flush truncate")
        .idiom("#show? connected? clients|connections", "client list")
        .idiom("who is connected", "client list")
        .idiom("#show? slowlog", "slowlog get")
        .idiom("#show? slow log|queries|commands|requests", "slowlog get")
        .idiom("find|search keys? KEY", "keys KEY")
        .idiom("#remove|flush|clear|wipe all keys|data", "flushdb")
        .idiom("flush db?", "flushdb")
        .idiom("flush all", "flushall")
        .idiom("auth whoami", "acl whoami")
        .at_prompt()
        .idiom("user get|show|describe|info KEY", "acl getuser KEY")
        .idiom("get|show|describe user KEY", "acl getuser KEY")
}

fn import_syntax() -> Syntax {
    Syntax::new()
        .verbs("import load")
        .synonyms("restore load")
        .shares("restore", |_, arguments, _| Owner::redis_if(arguments.len() > 2))
}

fn keys_syntax() -> Syntax {
    Syntax::new()
        .verbs("keys")
        .synonyms("scan")
        .prepare(forms::with_prefix)
        .shares("keys scan", forms::owner_of_keys)
        .search("find search grep")
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        // `--dry-run` would not apply to the lines typed at the prompt.
        let Some(command) = &self.command else { return Nested(NoDryRun) };
        match command {
            DataCommand::Sub(command) => command.behaviour(),
            DataCommand::Queue(command) => command.behaviour(),
            DataCommand::Keyqueue(command) => command.behaviour(),
            DataCommand::Cas(args) => args.command.behaviour(),
            DataCommand::Run(args) if args.is_changing() => Remote(NoDryRun),
            DataCommand::Export(args) if args.is_to_file() => Read(NoDryRun),
            DataCommand::Print { .. }
            | DataCommand::Keys { .. }
            | DataCommand::Attr { .. }
            | DataCommand::History { .. }
            | DataCommand::Count
            | DataCommand::Usage(_)
            | DataCommand::Locate { .. }
            | DataCommand::Watch(_)
            | DataCommand::User(user::UserCommand::List)
            | DataCommand::Run(_)
            | DataCommand::Export(_) => Read(DryRun),
            DataCommand::Import(_) | DataCommand::Migrate(_) => Remote(DryRun),
            DataCommand::Set { .. }
            | DataCommand::Rm { .. }
            | DataCommand::Rename { .. }
            | DataCommand::Incr { .. }
            | DataCommand::Decr { .. }
            | DataCommand::Touch { .. }
            | DataCommand::User(user::UserCommand::Set { .. } | user::UserCommand::Rm { .. }) => {
                Remote(NoDryRun)
            }
        }
    }
}

pub(crate) async fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    // `dkc data` opens a prompt too, so it gets the prompt's default.
    session.is_at_prompt |= args.command.is_none() && session.is_interactive;
    let inventory = session.inventory()?;
    let default_namespace = session.default_namespace(&inventory, &cluster);
    if let (None, Some(DataCommand::Run(call))) = (&args.namespace, &args.command) {
        args.namespace = redis::namespace_with_pair(session, &cluster, call)?;
    }
    // An imported file may name its namespace.
    if args.namespace.is_none() && !matches!(args.command, Some(DataCommand::Import(_))) {
        namespaces::require_same_default(session, &cluster)?;
    }
    // The data prompt adds its namespace to every line, also if the operator did not choose one.
    let is_namespace_chosen = session.current_namespace.is_some()
        || args
            .namespace
            .as_ref()
            .is_some_and(|named| session.data_prompt.is_none() || *named != default_namespace);
    let namespace = inventory.serving_namespace(&cluster, &args.namespace.unwrap_or(default_namespace));
    if args.command.is_some() {
        namespaces::refuse_empty_twin(session, &cluster, &namespace).await?;
    }
    let (command, namespace) = match (args.command, namespace) {
        (None, namespace) => return prompt::open(session, cluster, namespace).await,
        (Some(DataCommand::Run(args)), namespace) => {
            return redis::run(session, &cluster, namespace, args).await;
        }
        (Some(DataCommand::Locate { keys }), namespace) => {
            return super::ring::locate(session, &cluster, &namespace, &keys).await;
        }
        (Some(command), namespace) => (command, namespace),
    };
    let mut server = Server::find(session, cluster.clone(), namespace).await?;
    let is_load = matches!(command, DataCommand::Import(_) | DataCommand::Migrate(_));
    if is_load {
        server.check_not_fenced(&inventory).await?;
    }
    let result = run_command(session, &mut server, command, is_namespace_chosen).await;
    // The error of a load says how much it has stored, so it stays.
    if result.as_ref().is_err_and(|error| error.code == &codes::DATA_REFUSED) && !is_load {
        server.check_not_fenced(&inventory).await?;
    }
    let is_miss = |error: &CommandError| error.code == &codes::NO_KEY;
    if server.has_missed || result.as_ref().is_err_and(is_miss) {
        namespaces::note_miss(session, &cluster, &server.namespace);
    }
    result.map_err(|error| server.with_scope(error))
}

async fn run_command(
    session: &mut Session,
    server: &mut Server,
    command: DataCommand,
    is_namespace_chosen: bool,
) -> Result<(), CommandError> {
    match command {
        DataCommand::Export(args) => export::run(session, server, args).await,
        DataCommand::Import(args) => import::run(session, server, args, is_namespace_chosen).await,
        DataCommand::Migrate(args) => migrate::run(session, server, args).await,
        DataCommand::Usage(args) => usage::run(session, server, args).await,
        DataCommand::Watch(args) => watch::run(session, &server.cluster, &server.namespace, args).await,
        DataCommand::Keys { prefix, limit } => keys::list(session, server, prefix, limit).await,
        DataCommand::User(command) => user::run(session, server, command).await,
        DataCommand::Sub(command) => sub::run(session, server, command).await,
        DataCommand::Queue(command) => queue::run(session, server, command).await,
        DataCommand::Keyqueue(command) => queue::run_key_queue(session, server, command).await,
        DataCommand::Cas(args) => cas::run(session, server, args).await,
        DataCommand::Attr { key } => attributes::print(session, server, &key).await,
        DataCommand::History { key, style, decrypt } => {
            attributes::print_history(session, server, &key, style, decrypt).await
        }
        DataCommand::Count => {
            let namespace = server.namespace.clone();
            let reply = server.request(DataRequest::Count { namespace }).await?;
            server.has_missed = matches!(reply, Reply::Count { records: 0, .. });
            print_outcome(session, "", reply)?;
            namespaces::note_other_databases(session, server).await
        }
        DataCommand::Rm { keys, all: true } => sub::remove_all(session, server, &keys).await,
        DataCommand::Rm { keys, all: false } => keys::remove(session, server, keys).await,
        DataCommand::Rename { old, new, keep_existing, parent } => {
            keys::rename(session, server, (&old, &new), keep_existing, parent.as_deref()).await
        }
        DataCommand::Print { key, all: true, style, decrypt, .. } => {
            let mut opener = decrypt.new_opener(session)?;
            sub::print_tree(session, server, &key, style, &mut opener).await
        }
        DataCommand::Print { key, long, limit, style, decrypt, .. } => {
            let opener = decrypt.new_opener(session)?;
            let Some(record) = server.string_record(&key).await? else {
                return collections::print(session, server, &key, limit, style).await;
            };
            server.has_missed = record.is_none();
            print(session, &key, record, long, style, opener)
        }
        DataCommand::Set { key, given, expires, flags, add, replace, cas, history, encrypt } => {
            let value = encrypt.seal_all(session, vec![given.read(session)?])?.remove(0);
            if let Some(kept) = history {
                attributes::set_with_history(server, &key, value, expires, kept).await?;
                return print_done(session, &key, "stored", None);
            }
            let mode = match (add, replace, cas) {
                (true, _, _) => StoreMode::Add,
                (_, true, _) => StoreMode::Replace,
                (_, _, Some(version)) => StoreMode::Cas(version),
                _ => StoreMode::Set,
            };
            let (expiry, value) = (expiry(expires), value.into());
            let store = Write::Store { key: server.key(&key), mode, flags, expiry, value };
            write_and_print(session, server, &key, store).await
        }
        DataCommand::Incr { key, by } => {
            let increment = Write::Increment { key: server.key(&key), by, is_decrement: false };
            write_and_print(session, server, &key, increment).await
        }
        DataCommand::Decr { key, by } => {
            let decrement = Write::Increment { key: server.key(&key), by, is_decrement: true };
            write_and_print(session, server, &key, decrement).await
        }
        DataCommand::Touch { key, expires } => {
            let touch = Write::Touch { key: server.key(&key), expiry: expiry(expires) };
            write_and_print(session, server, &key, touch).await
        }
        DataCommand::Run(_) | DataCommand::Locate { .. } => Err(CommandError::bug("handled before")),
    }
}

/// Converts strings to the arguments of a RESP command.
fn resp_args(all: &[&str]) -> Vec<Bytes> {
    all.iter().map(|word| Bytes::from((*word).to_owned())).collect()
}

/// Extracts the integer from a reply. Any other type is reported as a bug.
fn reply_integer(key: &str, value: Value) -> Result<i64, CommandError> {
    match value {
        Value::Integer(number) => Ok(number),
        other => Err(CommandError::bug(format!("unexpected answer for {key}: {other:?}"))),
    }
}

/// Flattens a reply into its strings and scores. Nil and other types yield none.
fn reply_strings(value: Value) -> Vec<Vec<u8>> {
    match value {
        Value::Text(text) => vec![text.to_vec()],
        Value::Double(score) => vec![dkc_kv::decimal::score_text(score.0).into_bytes()],
        Value::Array(all) | Value::Set(all) | Value::Map(all) | Value::Pairs(all) => {
            all.into_iter().flat_map(reply_strings).collect()
        }
        _ => Vec::new(),
    }
}

fn parse_unsigned(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| "expected a whole number without a sign: incr adds, decr subtracts".to_owned())
}

fn expiry(time: Option<Duration>) -> Expiry {
    time.map_or(Expiry::Never, |time| Expiry::After(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
}

/// Sends one write for `key` and prints its outcome.
async fn write_and_print(
    session: &Session,
    server: &mut Server,
    key: &str,
    write: Write,
) -> Result<(), CommandError> {
    print_outcome(session, key, server.request(DataRequest::Command(Command::Write(write))).await?)
}
