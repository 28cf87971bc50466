//! `data run` sends any Redis command, and prints the reply as redis-cli does.
//!
//! The command goes to a slave that has a Redis pair for the namespace, so it sees what the applications see.
//! Without such a slave, a server runs it if it is a command on keys.
//!
//! *Invariant:* a command that was sent but not answered is never sent again.

mod console;
pub(super) mod libraries;
pub(crate) mod reply;
mod syntax;
mod without_pair;

use bytes::Bytes;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_resp::Request;

use self::console::{Connection, Replies};
use self::reply::Reply;
pub(crate) use self::syntax::{remaining_syntax, syntax, syntax_error};
use super::server::Server;
use crate::errors::changes::{self, Change};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::arguments::{ConfigTarget, Secret};
use crate::words::foreign_settings::Subject;

/// The commands that delete or exchange all keys of a database. They need the confirmation word.
const WHOLE_DATABASE_COMMANDS: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// The commands that disturb other clients. They need a yes.
const DISRUPTIVE: [&str; 7] = [
    "acl|deluser",
    "client|kill",
    "client|pause",
    "function|delete",
    "function|flush",
    "function|restore",
    "script|flush",
];
/// The commands that change something although they write no key.
const ADMINISTRATIVE: [&str; 6] =
    ["exec", "acl|setuser", "config|set", "function|load", "publish", "spublish"];

/// The commands that may write no key, but whose arguments may be passwords or values.
const PRIVATE_ARGUMENTS: [&str; 9] =
    ["auth", "hello", "acl|dryrun", "eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"];

/// The commands that ask a pair about itself, and leave no state that a later command on keys would need.
const ABOUT_PAIR: &str = "acl client cluster command config echo info lastsave latency lolwut memory \
                          module monitor ping role slowlog time";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "You can leave out run, and also data if dkc has no command of that name. FLUSHALL and similar \
                  commands ask first. SELECT changes the namespace, as use namespace does.\n\n\
                  EXAMPLES\n  data run -n c0 hset user:1 name Ann\n  data run -n c0 -- lrange jobs 0 -1\n  \
                  data run -n c0 ttl user:1 -o json"
)]
pub struct Args {
    /// The command and its arguments; -- precedes words that begin with a dash
    #[arg(required = true, value_name = "WORD", allow_negative_numbers = true, add = Secret::Among(secrets))]
    pub words: Vec<String>,
}

impl Args {
    fn bytes(&self) -> Vec<Bytes> {
        self.words.iter().cloned().map(Bytes::from).collect()
    }

    fn name(&self) -> &'static str {
        dkc_resp::whole_name(&self.bytes())
    }

    pub fn is_changing(&self) -> bool {
        let name = self.name();
        dkc_resp::find_whole(name).is_some_and(|row| row.is_write)
            || [&WHOLE_DATABASE_COMMANDS[..], &DISRUPTIVE, &ADMINISTRATIVE].concat().contains(&name)
    }
}

/// Returns the arguments of a command that may be values or passwords. A first key and a subcommand are not.
/// In an invalid command, every word but a known name may be one.
pub(crate) fn secrets(arguments: &[String]) -> Vec<&str> {
    let args = Args { words: arguments.to_vec() };
    let name = args.name();
    if dkc_resp::request(&args.bytes(), 0).is_err() {
        return arguments.iter().skip(name.split_terminator('|').count()).map(String::as_str).collect();
    }
    if !(PRIVATE_ARGUMENTS.contains(&name) || args.is_changing()) {
        return Vec::new();
    }
    let is_first_public = name.contains('|') || dkc_resp::find_whole(name).is_some_and(|row| row.keys.0 == 1);
    arguments.iter().skip(1 + usize::from(is_first_public)).map(String::as_str).collect()
}

/// Returns the prompt's namespace for a script's command without keys, if the script's own has no Redis pair.
/// A command on keys never moves, because the other lines of the script would not see its keys.
pub(crate) fn namespace_with_pair(
    session: &Session,
    cluster: &ClusterName,
    args: &Args,
) -> Result<Option<Namespace>, CommandError> {
    let name = args.name().split('|').next().unwrap_or_default();
    let has_no_keys = crate::words::spellings::has(ABOUT_PAIR, name)
        && dkc_resp::request(&args.bytes(), 0).is_ok_and(|request| request.operation().is_none());
    if !has_no_keys {
        return Ok(None);
    }
    let inventory = session.inventory()?;
    let own = session.default_namespace(&inventory, cluster);
    let other = session.prompt_namespace(&inventory, cluster);
    if console::has_pair(&inventory, cluster, &own) || !console::has_pair(&inventory, cluster, &other) {
        return Ok(None);
    }
    // Users and settings belong to a namespace.
    if args.is_changing() || name == "acl" {
        session.ui.say(&format!("note: this uses the Redis pair for {other}, because {own} has none"));
    }
    Ok(Some(other))
}

pub(crate) async fn run(
    session: &mut Session,
    cluster: &ClusterName,
    namespace: Namespace,
    args: Args,
) -> Result<(), CommandError> {
    let result = send(session, cluster, namespace.clone(), &args).await;
    let has_pattern = args.words.iter().any(|word| word.contains('*'));
    if has_pattern && (args.name() == "del" || args.name() == "unlink") && session.is_on_screen() {
        session
            .ui
            .say("note: * is part of the key here; to delete by pattern, list the keys with KEYS first");
    }
    let needs_explanation = match &result {
        Ok(()) => args.name() == "config|get" && session.is_on_screen(),
        Err(error) => args.name() == "config|set" && error.code == &codes::DATA_REFUSED,
    };
    if !needs_explanation {
        return result;
    }
    let (inventory, target) = (&session.inventory()?, ConfigTarget::Cluster(cluster.clone()));
    let namespace = Some(&namespace).filter(|namespace| console::has_pair(inventory, cluster, namespace));
    let (subject, arguments) = (Subject { inventory, target: Some(&target), namespace }, &args.words[2..]);
    result.map_err(|error| subject.explain_config_set(error, arguments))?;
    for note in arguments.iter().filter_map(|name| subject.explain_config_get(name)) {
        session.ui.say(&note);
    }
    Ok(())
}

async fn send(
    session: &mut Session,
    cluster: &ClusterName,
    namespace: Namespace,
    args: &Args,
) -> Result<(), CommandError> {
    let (arguments, name) = (args.bytes(), args.name());
    let request = dkc_resp::request(&arguments, 0).map_err(|reason| syntax_error(&args.words, &reason))?;
    if name == "select" && !session.console.is_in_transaction {
        return select_database(session, cluster, &namespace, &args.words[1]);
    }
    // DISCARD ends the open transaction, even if the session has moved to another namespace.
    let open = session.console.kept.clone().filter(|_| name == "discard");
    let (cluster, namespace) =
        open.map_or((cluster.clone(), namespace), |item| (item.slave.cluster().clone(), item.namespace));
    let cluster = &cluster;
    if !without_pair::can_run(&request) && !console::has_pair(&session.inventory()?, cluster, &namespace) {
        return Err(console::no_pair(session, cluster, &namespace, args));
    }
    confirm(session, cluster, &namespace, name)?;
    let replies = match request {
        _ if session.console.is_in_transaction => Replies::One,
        Request::Blocking(_) => Replies::Delayed,
        _ if ["subscribe", "psubscribe", "ssubscribe", "monitor"].contains(&name) => Replies::Endless,
        _ => Replies::One,
    };
    let reply = match Connection::find(session, cluster, &namespace).await? {
        Some(connection) => {
            if args.is_changing() {
                changes::note(Change::Write);
            }
            connection
                .request(session, &arguments, replies, &|session, reply| print(session, name, reply))
                .await?
        }
        None if without_pair::can_run(&request) => {
            let mut server = Server::find(session, cluster.clone(), namespace).await?;
            without_pair::run(&mut server, &request, arguments).await?
        }
        None => return Err(console::no_pair(session, cluster, &namespace, args)),
    };
    if let Reply::Error(text) = reply {
        return Err(CommandError::new(&codes::DATA_REFUSED, text)
            .next(format!("help {}", args.words[0].to_uppercase())));
    }
    print(session, name, &reply);
    Ok(())
}

/// Makes the namespace of a Redis database the session's own.
fn select_database(
    session: &mut Session,
    cluster: &ClusterName,
    now: &Namespace,
    number: &str,
) -> Result<(), CommandError> {
    let bad = |reason: String| CommandError::usage(reason).next(format!("list namespace -n {cluster}"));
    let number = number.parse().ok().filter(|number| *number < dkc_cluster::config::DATABASES);
    let number = number.ok_or_else(|| bad("ERR DB index is out of range".into()))?;
    let inventory = session.inventory()?;
    let pairs = inventory.pairs_of(cluster);
    let mut owners = pairs.filter(|pair| pair.other_databases().any(|database| database == *now));
    let first = owners.next().map_or(now, |pair| &pair.namespace);
    let namespace = first.database(number).map_err(|error| bad(error.to_string()))?;
    session.use_namespace(Some(namespace));
    print(session, "select", &Reply::Status("OK".into()));
    Ok(())
}

fn confirm(
    session: &Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    name: &str,
) -> Result<(), CommandError> {
    let shown = name.replace('|', " ").to_uppercase();
    if WHOLE_DATABASE_COMMANDS.contains(&name) {
        let effect = match name {
            "flushall" => "deletes all keys of every database",
            "flushdb" => "deletes all keys",
            _ => "exchanges all keys of two databases",
        };
        session.confirm_word(&format!("{shown} {effect} of {namespace} in {cluster}."), cluster.as_str())
    } else if DISRUPTIVE.contains(&name) {
        session.confirm(&format!("{shown} affects the applications of {namespace} in {cluster}. Send it?"))
    } else {
        Ok(())
    }
}

fn print(session: &Session, name: &str, reply: &Reply) {
    let is_report = ["info", "client|list", "client|info", "cluster|info", "cluster|nodes", "latency|doctor"];
    match session.settings.output {
        Some(format) if format != Format::Table => {
            let mut listing = Listing::default();
            listing.push(Vec::new(), serde_json::json!({ "reply": reply.document() }));
            session.ui.show(format, &listing);
        }
        _ if is_report.contains(&name) => {
            session.ui.data_line(String::from_utf8_lossy(&reply.raw()).replace("\r\n", "\n").trim_end())
        }
        _ if session.ui.columns().is_some() => session.ui.data(&reply.text()),
        _ => session.ui.data_bytes(&reply.raw()),
    }
}
