//! `data user` manages the users of a namespace's Redis pairs. They are the same users that Redis's `ACL`
//! command manages.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::config::{Pair, Protocol, Vocabulary};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_kv::Value;
use dkc_resp::acl::{DEFAULT, User, user_name};
use dkc_resp::settings::USERS;
use serde::Serialize;

use super::server::{Server, refused, word};
use super::{reply_integer, reply_strings, resp_args};
use crate::commands::register::{NewPassword, print_password};
use crate::errors::{CommandError, remedy};
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};
use crate::ui::{Format, Listing};
use crate::words::arguments::{Secret, SecretText};
use crate::words::syntax::Syntax;

/// Users of Redis pairs, and their rights
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "Rules have the syntax of Redis's ACL SETUSER. Every slave applies a change within a second.\n\n\
    EXAMPLES\n  data user set -n c0 --password shop 'on ~shop:* +@all -@dangerous'\n  data user list -n c0\n  \
    data user rm -n c0 shop"
)]
#[command(add = syntax())]
pub enum UserCommand {
    /// Make a user, or apply rules to one
    #[command(add = Syntax::new().search("passwd grant permission role useradd"))]
    Set {
        user: String,
        /// -- precedes rules that begin with a dash
        #[arg(value_name = "RULES", add = Secret::If(may_have_password))]
        rules: Vec<SecretText>,
        /// Replace the user's passwords with a new one, and print it once
        #[arg(long)]
        password: bool,
        /// Keep the other passwords valid too
        #[arg(long, requires = "password")]
        keep_old_password: bool,
    },
    /// List users with their rights
    List,
    /// Remove a user; its connections end
    Rm { user: String },
}

fn syntax() -> Syntax {
    const NEW_PASSWORD: &str = "data user set replaces a user's password with a generated one";
    const RULES: &str = "dkc has no roles or grants; each user has rules, such as '+@read ~app:*'";
    Syntax::new()
        .nouns("user")
        .by_default("list")
        .idiom("disable user KEY", "set KEY off")
        .idiom("user disable KEY", "set KEY off")
        .idiom("enable user KEY", "set KEY on")
        .idiom("user enable KEY", "set KEY on")
        .topic("#user permission acl", "", "list")
        .refuse("user? passwd|password KEY ...", NEW_PASSWORD, "data user set KEY --password")
        .refuse(
            "change|reset|rotate password for|of? user? KEY ...",
            NEW_PASSWORD,
            "data user set KEY --password",
        )
        .refuse("#add|#show|#remove? role|roles ...", RULES, "data user list\nhelp data user set")
        .refuse("user? grant|grant-role|revoke-role ...", RULES, "data user list\nhelp data user set")
}

/// Returns whether the rules may add or remove a password or its digest. An invalid rule may be a password
/// that lacks its `>`.
pub(crate) fn may_have_password(rules: &str) -> bool {
    rules.contains(['>', '<', '#', '!']) || User::default().with(rules.split_whitespace()).is_err()
}

#[derive(Serialize)]
struct UserRow {
    user: String,
    flags: Vec<&'static str>,
    rights: String,
}

pub(crate) async fn run(
    session: &Session,
    server: &mut Server,
    command: UserCommand,
) -> Result<(), CommandError> {
    server.namespace = server.namespace.settings();
    match command {
        UserCommand::Set { user, rules, password, keep_old_password } => {
            let reset = (password && !keep_old_password).then_some("resetpass");
            let rules = Vec::from_iter(reset.into_iter().chain(rules.iter().map(|rules| &**rules)));
            set(session, server, &user, &rules, password).await
        }
        UserCommand::List => list(session, server).await,
        UserCommand::Rm { user } => {
            user_name(user.as_bytes()).map_err(refused)?;
            if reply_integer(&user, server.run(resp_args(&["HDEL", USERS, &user])).await?)? == 0 {
                return Err(refused(format!("there is no user {user}")).next("data user list"));
            }
            session.ui.say(&format!("user {user} removed"));
            Ok(())
        }
    }
}

async fn set(
    session: &Session,
    server: &mut Server,
    name: &str,
    rules: &[&str],
    wants_password: bool,
) -> Result<(), CommandError> {
    if name != DEFAULT {
        user_name(name.as_bytes()).map_err(refused)?;
    }
    let version = server.version(USERS).await?;
    let before = reply_strings(server.run(resp_args(&["HGET", USERS, name])).await?).concat();
    let password = NewPassword::generate_if(wants_password)?;
    let added = password.as_ref().map(|password| format!(">{}", password.0));
    let rules = rules.iter().copied().chain(added.as_deref()).flat_map(|rules| rules.split_whitespace());
    let invalid = |reason| if wants_password { misplaced_password() } else { refused(reason) };
    let before = (!before.is_empty()).then(|| User::of_text(&String::from_utf8_lossy(&before)));
    let stored = User::stored_after(name, before.as_ref(), &Vec::from_iter(rules), true).map_err(invalid)?;
    let write = match &stored {
        Some(user) => resp_args(&["HSET", USERS, name, &user.to_string()]),
        None => resp_args(&["HDEL", USERS, name]),
    };
    if name == DEFAULT && stored.is_some() {
        require_new_slaves(session, server).await?;
    }
    let is_default_off = if name == DEFAULT { stored.is_some() } else { is_default_off(server).await? };
    let user = stored.unwrap_or_else(|| User::of_pair(true));
    match server.run_transaction(vec![write], vec![(Bytes::from(USERS), version)]).await?.as_deref() {
        Some([Value::Integer(_)]) => {
            session.ui.say(&format!("user {name}: {} {}", user.flags().join(" "), rights_of(name, &user)))
        }
        Some(_) => return Err(refused("the rules are longer than value_max_bytes")),
        None => {
            let advice = remedy::repeat("repeat the command");
            return Err(refused("the users were changed at the same time").next(advice));
        }
    }
    password.into_iter().for_each(|password| print_password(session, &password.0));
    if is_default_off { Ok(()) } else { warn_of_open_pairs(session, server) }
}

/// `default` keeps all rights while it is off, and so do the connections that have logged in before.
fn rights_of(name: &str, user: &User) -> String {
    if name == DEFAULT { User::of_pair(true).rights() } else { user.rights() }
}

/// Refuses to turn `default` off while a registered slave runs a release that would ignore that.
async fn require_new_slaves(session: &Session, server: &Server) -> Result<(), CommandError> {
    let (inventory, cluster) = (session.inventory()?, &server.cluster);
    let mut slaves = inventory.node_names();
    slaves.retain(|node| node.cluster() == cluster && !node.is_server());
    let observed = observe::observe(
        &session.fleet,
        &inventory,
        &Scope::of(inventory.hosts_of(&slaves), session.timeout()),
    )
    .await;
    let is_old = |node: &&NodeName| {
        let program = observed.node(node).and_then(|view| view.status.as_ref()?.program.as_ref());
        program.is_some_and(|program| program.versions.vocabulary <= Vocabulary::PREVIOUS)
    };
    let Some(old) = slaves.iter().find(is_old) else { return Ok(()) };
    Err(refused(format!("{} runs an older release, which would still admit default", old.spoken()))
        .next(format!("upgrade -n {cluster}")))
}

/// Returns the namespace of a Redis pair in which `default` is off.
pub(crate) async fn namespace_without_default(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<Option<Namespace>, CommandError> {
    let pairs = inventory.pairs_of(cluster).filter(|pair| pair.protocol == Protocol::Redis);
    let namespaces = BTreeSet::from_iter(pairs.map(|pair| &pair.namespace));
    let Some(first) = namespaces.first() else { return Ok(None) };
    let mut server = Server::find(session, cluster.clone(), (*first).clone()).await?;
    for namespace in namespaces {
        server.namespace = inventory.serving_namespace(cluster, namespace).settings();
        if is_default_off(&mut server).await? {
            return Ok(Some(namespace.clone()));
        }
    }
    Ok(None)
}

/// `default` is stored only while it is off.
async fn is_default_off(server: &mut Server) -> Result<bool, CommandError> {
    Ok(reply_integer(DEFAULT, server.run(resp_args(&["HEXISTS", USERS, DEFAULT])).await?)? == 1)
}

/// Warns of the pairs through which a client has all permissions without a password.
fn warn_of_open_pairs(session: &Session, server: &Server) -> Result<(), CommandError> {
    let (inventory, cluster) = (session.inventory()?, &server.cluster);
    let settings = inventory.serving_namespace(cluster, &server.namespace);
    for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster == *cluster) {
        let is_open = |pair: &&Pair| pair.namespace.settings() == settings && pair.password_sha256.is_none();
        for Pair { listen, .. } in slave.pairs.iter().filter(is_open) {
            session.ui.warn(&format!(
                "clients of {listen} on slave {id} have all permissions, because that pair has no password; to \
                 require one, and TLS on a TCP port: modify pair --id {id} --listen {} --password",
                word(listen)
            ));
        }
    }
    Ok(())
}

/// Returns the error for an invalid rule beside `--password`. It omits the rule, which may be a password.
fn misplaced_password() -> CommandError {
    refused("one of the rules is invalid")
        .cause("--password takes no value, and generates a password; set your own with the rule '>PASSWORD'")
        .next("help data user set")
}

async fn list(session: &Session, server: &mut Server) -> Result<(), CommandError> {
    let mut listing = Listing::new(&["user", "flags", "rights"]);
    for [name, rules] in reply_strings(server.run(resp_args(&["HGETALL", USERS])).await?).as_chunks().0 {
        let (name, user) =
            (String::from_utf8_lossy(name).into_owned(), User::of_text(&String::from_utf8_lossy(rules)));
        let row = UserRow { rights: rights_of(&name, &user), user: name, flags: user.flags() };
        listing.add(row, &[("flags", &user.flags().join(" "))]);
    }
    session.say_nothing_found(listing.rows.is_empty());
    session.show(Format::Table, &listing);
    Ok(())
}
