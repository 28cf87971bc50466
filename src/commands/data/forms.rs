//! Reads the short forms of `data`, and tells its operations from the Redis commands of the same names.

use dkc_cluster::config::Protocol;

use crate::errors::CommandError;
use crate::words::spellings::has;
use crate::words::syntax::{Context, Outline, Owner};

/// The options of Redis's `SET`. `GET` counts only in capitals, because it may be the second word of a value.
const SET_OPTIONS: &str = "ex px exat pxat nx xx keepttl ifeq";

/// `data set KEY VALUE` is Redis's command if Redis's options follow.
pub(crate) fn owner_of_set(_: &str, arguments: &[String], _: &Context) -> Owner {
    let is_option = |word: &String| word == "GET" || has(SET_OPTIONS, &word.to_lowercase());
    Owner::redis_if(arguments.iter().skip(2).take(2).any(is_option))
}

/// `data keys` takes a cluster and a prefix. Only Redis's commands take other patterns, or a cursor.
pub(crate) fn owner_of_keys(name: &str, arguments: &[String], context: &Context) -> Owner {
    Owner::redis_if(match (name, arguments) {
        ("keys", [pattern]) => prefix_of(pattern).is_none() && !context.resolver().is_cluster(pattern),
        ("scan", [cursor, ..]) => cursor.parse::<u64>().is_ok(),
        _ => false,
    })
}

/// Without `data`, any pattern goes to a Redis pair, if there is one.
pub(crate) fn owner_of_bare_keys(name: &str, arguments: &[String], context: &Context) -> Owner {
    let mut pairs = context.inventory.slaves.values().flat_map(|slave| &slave.pairs);
    match arguments {
        [word] if context.resolver().is_full_name(word) => Owner::Dkc,
        [_] if pairs.any(|pair| pair.protocol == Protocol::Redis) => Owner::Redis,
        _ => owner_of_keys(name, arguments, context),
    }
}

/// `data watch` takes no keys.
pub(crate) fn owner_of_watch(_: &str, arguments: &[String], context: &Context) -> Owner {
    Owner::redis_if(
        arguments.first().is_some_and(|word| arguments.len() > 1 || !context.resolver().is_cluster(word)),
    )
}

/// Reads `data keys user:*` as a prefix.
pub(crate) fn with_prefix(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    if let Some(prefix) = outline.bare.last().and_then(|word| prefix_of(word)).map(str::to_owned) {
        outline.bare.pop();
        outline.set("prefix", prefix);
    }
    Ok(vec![outline])
}

fn prefix_of(pattern: &str) -> Option<&str> {
    pattern.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '[', '\\']))
}
