//! Implements sub-keys. A key may have a set of names of other keys, which are ordinary keys. Such a tree can
//! be printed or removed recursively.
//!
//! *Invariant:* each key is visited once even if the names form cycles, and at most [`TREE_KEYS_MAX`] keys
//! are visited.
//!
//! *Invariant:* a removal goes from the leaves to the root, so an interrupted removal can be repeated.

use std::collections::HashSet;

use bytes::Bytes;
use dkc_kv::{Fault, Value};

use super::companion::{remove_key, sub_keys};
use super::outcome::print_keys;
use super::sealed::{EncryptArgs, Opener};
use super::server::{Server, check_answers, refused};
use super::values::{Style, ValueArgs, document, shown};
use super::{quoted, reply_integer, reply_strings, resp_args};
use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::ui::{Listing, numbers};
use crate::words::behaviour::{Behaviour, DryRun, NoDryRun, Read, Remote};

/// Maximum number of keys that one recursive print or removal handles.
pub(crate) const TREE_KEYS_MAX: usize = 10_000;

/// Sub-keys of a key
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "A sub-key is an ordinary key whose name is in its parent's list, a set that Redis clients read with \
                  SMEMBERS {PARENT}:subkeys (PARENT::subkeys if PARENT has a {tag}).\n\n\
                  EXAMPLES\n  data sub set -n c0 user:1 user:1/mail ann@example.org\n  data sub list -n c0 user:1\n  \
                  data print -n c0 user:1 --all\n  data rm -n c0 user:1 --all"
)]
pub enum SubCommand {
    /// Store a value and make its key a sub-key
    Set {
        #[arg(add = crate::words::complete::keys())]
        parent: String,
        #[arg(add = crate::words::complete::keys())]
        key: String,
        #[command(flatten)]
        given: ValueArgs,
        #[command(flatten)]
        encrypt: EncryptArgs,
    },
    /// Make keys sub-keys, whether or not they exist
    Add {
        #[arg(add = crate::words::complete::keys())]
        parent: String,
        #[arg(required = true, value_name = "KEY", add = crate::words::complete::keys())]
        keys: Vec<String>,
    },
    /// Take sub-keys off the list and remove them
    Rm {
        #[arg(add = crate::words::complete::keys())]
        parent: String,
        #[arg(required = true, value_name = "KEY", add = crate::words::complete::keys())]
        keys: Vec<String>,
        /// Keep the keys and their values
        #[arg(long, conflicts_with = "all")]
        keep: bool,
        /// Also remove all keys below them
        #[arg(long)]
        all: bool,
    },
    /// List the sub-keys of a key
    List {
        #[arg(add = crate::words::complete::keys())]
        parent: String,
    },
}

impl SubCommand {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            SubCommand::List { .. } => Read(DryRun),
            SubCommand::Set { .. } | SubCommand::Add { .. } | SubCommand::Rm { .. } => Remote(NoDryRun),
        }
    }
}

pub(crate) async fn run(
    session: &Session,
    server: &mut Server,
    command: SubCommand,
) -> Result<(), CommandError> {
    match command {
        SubCommand::Set { parent, key, given, encrypt } => {
            let value = encrypt.seal_all(session, vec![given.read(session)?])?.remove(0);
            set(server, &parent, &key, value).await?;
            session.ui.say(&format!(
                "{}: stored below {}",
                quoted(key.as_bytes()),
                quoted(parent.as_bytes())
            ));
            Ok(())
        }
        SubCommand::Add { parent, keys } => {
            let names = keys.iter().map(|key| Bytes::from(key.clone()));
            let add = [Bytes::from_static(b"SADD"), sub_keys(&parent)?].into_iter().chain(names).collect();
            let added = reply_integer(&parent, server.run(add).await?)?;
            session.ui.say(&format!(
                "{}: {} added",
                quoted(parent.as_bytes()),
                numbers::count(added, "sub-key")
            ));
            Ok(())
        }
        SubCommand::Rm { parent, keys, keep, all } => {
            let names = keys.iter().map(|key| Bytes::from(key.clone()));
            if all {
                remove_all(session, server, &keys).await?;
            } else if !keep {
                for key in &keys {
                    remove_key(server, key).await?;
                }
            }
            let take_off =
                [Bytes::from_static(b"SREM"), sub_keys(&parent)?].into_iter().chain(names).collect();
            let removed = reply_integer(&parent, server.run(take_off).await?)?;
            let shown = quoted(parent.as_bytes());
            if removed == 0 {
                let message = format!("{shown} had no such sub-keys");
                return Err(CommandError::new(&codes::NO_KEY, message));
            }
            session.ui.say(&format!("{shown}: {} removed", numbers::count(removed, "sub-key")));
            Ok(())
        }
        SubCommand::List { parent } => {
            // The names are in byte order.
            let names = server.run(vec![Bytes::from_static(b"SMEMBERS"), sub_keys(&parent)?]).await?;
            print_keys(session, &reply_strings(names));
            Ok(())
        }
    }
}

/// Stores a value and adds its key to the parent's set. If both keys are in one slot, this is one log entry.
/// Otherwise the name is added first, so that a failure leaves no orphaned value.
async fn set(server: &mut Server, parent: &str, key: &str, value: Vec<u8>) -> Result<(), CommandError> {
    let add = vec![Bytes::from_static(b"SADD"), sub_keys(parent)?, Bytes::from(key.to_owned())];
    let store = vec![Bytes::from_static(b"SET"), Bytes::from(key.to_owned()), value.into()];
    let slot = |key: &str| dkc_cluster::ring::slot_of(&server.namespace, key.as_bytes());
    if slot(parent) != slot(key) {
        server.run(add).await?;
        server.run(store).await.map_err(|error| {
            error.now(format!("{} is a sub-key already; repeat the command", quoted(key.as_bytes())))
        })?;
        return Ok(());
    }
    let answers = server.run_transaction(vec![add, store], Vec::new()).await?.unwrap_or_default();
    check_answers(parent, &answers)
}

/// Replaces `old` with `new` in the parent's set of sub-keys. Fails if `old` is not in the set.
pub(crate) async fn rename_below(
    server: &mut Server,
    parent: &str,
    old: &str,
    new: &str,
) -> Result<(), CommandError> {
    let names = sub_keys(parent)?;
    let line = |verb: &'static str, key: &str| {
        vec![Bytes::from_static(verb.as_bytes()), names.clone(), Bytes::from(key.to_owned())]
    };
    if reply_integer(parent, server.run(line("SISMEMBER", old)).await?)? == 0 {
        let message = format!("{} is not a sub-key of {}", quoted(old.as_bytes()), quoted(parent.as_bytes()));
        return Err(CommandError::new(&codes::NO_KEY, message)
            .now("the key is renamed, the list of sub-keys is as it was"));
    }
    server.run_transaction(vec![line("SADD", new), line("SREM", old)], Vec::new()).await?;
    Ok(())
}

/// One key of a tree.
struct Branch {
    key: String,
    depth: usize,
    /// True if the key was already visited. Its sub-keys are not visited again.
    is_again: bool,
    value: Value,
}

/// The keys of one or more trees, in depth-first pre-order.
#[derive(Default)]
pub(crate) struct Tree {
    branches: Vec<Branch>,
    seen: HashSet<String>,
}

impl Tree {
    pub(crate) async fn collect(&mut self, server: &mut Server, root: &str) -> Result<(), CommandError> {
        let mut waiting = vec![(root.to_owned(), 0)];
        while let Some((key, depth)) = waiting.pop() {
            if !self.seen.insert(key.clone()) {
                self.branches.push(Branch { key, depth, is_again: true, value: Value::Nil });
                continue;
            }
            if self.seen.len() > TREE_KEYS_MAX {
                let message = format!("more than {TREE_KEYS_MAX} keys are below {}", quoted(root.as_bytes()));
                let advice = format!("begin further below: data sub list {}", crate::ui::word(root));
                return Err(refused(message).next(advice));
            }
            let mut commands = vec![resp_args(&["GET", &key])];
            // Some key names cannot have a set of sub-keys. Such keys are leaves.
            commands.extend(sub_keys(&key).ok().map(|names| vec![Bytes::from_static(b"SMEMBERS"), names]));
            let mut answers =
                server.run_transaction(commands, Vec::new()).await?.unwrap_or_default().into_iter();
            let value = answers.next().unwrap_or(Value::Nil);
            let names = reply_strings(answers.next().unwrap_or(Value::Nil));
            let names = names.into_iter().filter_map(|name| String::from_utf8(name).ok());
            let below: Vec<_> = names.map(|name| (name, depth + 1)).collect();
            waiting.extend(below.into_iter().rev());
            self.branches.push(Branch { key, depth, is_again: false, value });
        }
        Ok(())
    }
}

/// Prints the root as `"k" => "v"`, then its descendants, indented and prefixed with `+`.
pub(crate) async fn print_tree(
    session: &Session,
    server: &mut Server,
    root: &str,
    style: Style,
    opener: &mut Option<Opener>,
) -> Result<(), CommandError> {
    let mut tree = Tree::default();
    tree.collect(server, root).await?;
    let is_missing = tree.branches.len() == 1 && tree.branches[0].value == Value::Nil;
    server.has_missed = is_missing;
    let mut listing = Listing::new(&["depth", "key", "value"]);
    for branch in tree.branches {
        let is_collection = branch.value == Value::Fault(Fault::WrongType);
        let value = match (branch.value, opener.as_mut()) {
            (Value::Text(bytes), Some(opener)) => Some(opener.decrypt(bytes.into())?),
            (Value::Text(bytes), None) => Some(bytes.to_vec()),
            _ => None,
        };
        let label = match (&value, branch.is_again) {
            (_, true) => "see above".to_owned(),
            (Some(value), _) => shown(value, style),
            (None, _) if is_collection => "not a string (data attr)".to_owned(),
            (None, _) => "value is not found".to_owned(),
        };
        match session.settings.output {
            None => print_tree_line(session, &branch.key, branch.depth, &label),
            Some(_) => {
                let row = vec![branch.depth.to_string(), branch.key.clone(), label];
                let blob = value.as_deref().map(document);
                listing.push(
                    row,
                    serde_json::json!({ "key": branch.key, "depth": branch.depth, "value": blob }),
                );
            }
        }
    }
    session.show_if_requested(&listing);
    if is_missing { Err(CommandError::silent(Exit::Failed)) } else { Ok(()) }
}

fn print_tree_line(session: &Session, key: &str, depth: usize, label: &str) {
    let plus = if depth > 0 { "+" } else { "" };
    session.ui.data_line(&format!("{}{plus}{} => {label}", "  ".repeat(depth), quoted(key.as_bytes())));
}

/// Removes keys with all their descendants. Asks for confirmation if that is more than one key.
pub(crate) async fn remove_all(
    session: &Session,
    server: &mut Server,
    keys: &[String],
) -> Result<(), CommandError> {
    let mut tree = Tree::default();
    for key in keys {
        tree.collect(server, key).await?;
    }
    let roots = keys.join(", ");
    let keys: Vec<&Branch> = tree.branches.iter().filter(|branch| !branch.is_again).collect();
    if keys.len() > 1 {
        session.confirm(&format!("Remove {} keys, {roots} and all below?", keys.len()))?;
    }
    let mut removed = 0;
    for branch in keys.iter().rev() {
        let outcome = remove_key(server, &branch.key).await;
        removed += usize::from(
            outcome.map_err(|error| error.now(format!("{removed} of {} keys are removed", keys.len())))?,
        );
    }
    if removed == 0 {
        return Err(CommandError::new(&codes::NO_KEY, format!("{roots} => value is not found")));
    }
    session.ui.say(&format!("{} removed", numbers::count(removed, "key")));
    Ok(())
}
