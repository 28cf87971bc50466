//! Loads the function libraries of an import or a migration. It sends `FUNCTION LOAD` to a Redis pair, so the
//! slave applies the same checks and limits as for an application.

use bytes::Bytes;
use dkc_archive::libraries::Libraries;

use super::console::{self, Connection, Replies};
use super::reply::Reply;
use crate::commands::data::server::Server;
use crate::errors::CommandError;
use crate::errors::changes::{self, Change};
use crate::execution::session::Session;
use crate::ui::numbers;

/// How an import or a migration treats a key or a function library that the namespace already has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::data) enum Existing {
    Kept,
    Replaced,
    /// The existing one is kept, and the command reports that it has not stored the new one.
    Reported,
}

impl Existing {
    pub(crate) fn of(keeps_existing: bool, replaces: bool) -> Existing {
        match (keeps_existing, replaces) {
            (true, _) => Existing::Kept,
            (false, true) => Existing::Replaced,
            (false, false) => Existing::Reported,
        }
    }
}

/// Loads the libraries for the server's namespace, or announces that in a dry run. Returns the ones that are
/// left out, with a line for each reason. It has no other error, so that the command still reports what has
/// happened to the keys.
pub(in crate::commands::data) async fn load(
    session: &mut Session,
    server: &Server,
    libraries: &Libraries,
    existing: Existing,
) -> Vec<String> {
    if libraries.is_empty() {
        return Vec::new();
    }
    if session.settings.dry_run {
        let has_pair = |inventory| console::has_pair(&inventory, &server.cluster, &server.namespace);
        if !session.inventory().is_ok_and(has_pair) {
            return vec![describe_without_pair(server, libraries)];
        }
        let except = if existing == Existing::Kept { ", except those that exist" } else { "" };
        session.ui.say(&format!("would load {}{except}", libraries.count()));
        return Vec::new();
    }
    // The operator's own connection may be in a transaction, or logged in as another user.
    let own_console = std::mem::take(&mut session.console);
    let left_out = load_each(session, server, libraries, existing).await;
    session.console = own_console;
    left_out.unwrap_or_else(|error| vec![format!("{}, or some of them: {}", libraries.count(), error.what)])
}

async fn load_each(
    session: &mut Session,
    server: &Server,
    libraries: &Libraries,
    existing: Existing,
) -> Result<Vec<String>, CommandError> {
    let words: &[&'static str] =
        if existing == Existing::Replaced { &["FUNCTION", "LOAD", "REPLACE"] } else { &["FUNCTION", "LOAD"] };
    let (mut loaded, mut left_out) = (0_u64, Vec::new());
    for (name, source) in libraries.iter() {
        if existing != Existing::Replaced
            && let Some(present) = present_source(session, server, name).await?
        {
            if existing == Existing::Reported && present != *source {
                left_out.push(format!("the function library {name:?} exists; --with-functions replaces it"));
            }
            continue;
        }
        changes::note(Change::Write);
        match request(session, server, words, source.clone()).await? {
            None => return Ok(vec![describe_without_pair(server, libraries)]),
            Some(Reply::Error(reason)) => left_out.push(format!("the function library {name:?}: {reason}")),
            Some(_) => loaded += 1,
        }
    }
    if loaded > 0 {
        session.ui.say(&format!("{} loaded", numbers::count(loaded, "function library")));
    }
    Ok(left_out)
}

/// Returns the source of the namespace's library of this name.
async fn present_source(
    session: &mut Session,
    server: &Server,
    name: &str,
) -> Result<Option<Bytes>, CommandError> {
    let words = ["FUNCTION", "LIST", "WITHCODE", "LIBRARYNAME"];
    let Some(Reply::List(found)) = request(session, server, &words, name.to_owned().into()).await? else {
        return Ok(None);
    };
    // The pattern ignores case, but the names of libraries do not.
    let source_of = |library: &Reply| match library {
        Reply::List(fields) => match &fields[..] {
            [_, Reply::Text(own), .., Reply::Text(source)] if own == name.as_bytes() => {
                Some(Bytes::from(source.clone()))
            }
            _ => None,
        },
        _ => None,
    };
    Ok(found.iter().find_map(source_of))
}

/// Sends one command to a pair of the namespace. Returns `None` if no slave with such a pair answers.
async fn request(
    session: &mut Session,
    server: &Server,
    words: &[&'static str],
    last: Bytes,
) -> Result<Option<Reply>, CommandError> {
    let Some(connection) = Connection::find(session, &server.cluster, &server.namespace).await? else {
        return Ok(None);
    };
    let arguments = Vec::from_iter(words.iter().copied().map(Bytes::from).chain([last]));
    connection.request(session, &arguments, Replies::One, &|_, _| ()).await.map(Some)
}

fn describe_without_pair(server: &Server, libraries: &Libraries) -> String {
    format!("{}: loading needs a running slave with a Redis pair for {}", libraries.count(), server.namespace)
}
