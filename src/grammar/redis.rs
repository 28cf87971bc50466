//! Decides whether a line is a Redis command, and rewrites it to `data run`.
//!
//! Some words are commands of both dkc and Redis. In capitals they are Redis's. Otherwise they are dkc's if
//! dkc's command fits, and at the top level also if the line has a registered name.

use bytes::Bytes;
use dkc_cluster::config::Protocol;
use dkc_inventory::names::nearest;

use super::outline::is_option;
use super::{Context, Words, path, split, tree};
use crate::cli::parse_line;
use crate::commands::data;
use crate::error::CommandError;
use crate::spellings::{self, has};

/// A line as a Redis command.
pub struct Call {
    /// The options of `data` and the global ones.
    options: Words,
    pub words: Words,
    is_below_data: bool,
}

impl Call {
    /// Returns `None` unless the line names a Redis command, at its start or after `data`.
    pub fn parse(line: &[String]) -> Option<Call> {
        // In `rpush list a -y b`, the flag is a value.
        let with_flags = Call::read(line, true).filter(|call| call.refusal().is_none());
        with_flags.or_else(|| Call::read(line, false))
    }

    /// With `keeps_flags`, a one-letter flag after the command's name is one of its arguments.
    fn read(line: &[String], keeps_flags: bool) -> Option<Call> {
        let data = tree::root().find_subcommand("data")?;
        let (mut options, mut words) = (Vec::new(), Vec::new());
        let mut rest = line.iter().cloned();
        while let Some(word) = rest.next() {
            let (name, has_value) = match word.strip_prefix("--") {
                Some("") => break,
                Some(long) => long.split_once('=').map_or((long, false), |(name, _)| (name, true)),
                // After the command, `-name` is a value, as in `ACL SETUSER ann -name`.
                None => (
                    word.get(1..2).filter(|_| word.len() == 2 || words.len() < 2).unwrap_or(""),
                    word.len() > 2,
                ),
            };
            let is_after_name = words.iter().any(|word: &String| !has("data redis redis-cli run", word));
            let is_value = |arg| keeps_flags && is_after_name && word.len() == 2 && !tree::takes_value(arg);
            match tree::option(data, name).filter(|arg| is_option(&word) && !is_value(arg)) {
                Some(arg) => {
                    options.push(word);
                    options.extend((tree::takes_value(arg) && !has_value).then(|| rest.next()).flatten());
                }
                // dkc's own options make the line dkc's command.
                None if word.starts_with("--") => return None,
                None => words.push(word),
            }
        }
        words.extend(rest);
        let is_below_data = words.first().is_some_and(|word| has("data redis redis-cli", word));
        words.drain(..usize::from(is_below_data));
        words.drain(..usize::from(is_below_data && words.first().is_some_and(|word| word == "run")));
        dkc_resp::find(&words.first()?.to_lowercase())?;
        Some(Call { options, words, is_below_data })
    }

    fn refusal(&self) -> Option<String> {
        let words: Vec<Bytes> = self.words.iter().cloned().map(Bytes::from).collect();
        dkc_resp::request(&words, 0).err().map(|reason| reason.into_owned())
    }

    fn line(self) -> Result<Words, CommandError> {
        if let Some(reason) = self.refusal() {
            return Err(data::syntax_error(&self.words, &reason));
        }
        let separator = self.words.iter().any(|word| word.starts_with('-')).then(|| "--".to_owned());
        let line = [split("data run"), self.options, separator.into_iter().collect(), self.words].concat();
        match parse_line(&line) {
            Err(error) if error.use_stderr() => Err(super::usage_error(&error).next("help data run")),
            _ => Ok(line),
        }
    }

    /// Returns whether a line at the top level is about the inventory rather than about keys.
    pub fn targets_inventory(&self, context: &Context) -> bool {
        let (name, arguments) = (self.words[0].as_str(), &self.words[1..]);
        let noun = arguments.first().and_then(|word| spellings::noun(word));
        let has_name = |words: &[String]| words.iter().any(|word| context.resolver().is_name(word));
        match name {
            _ if self.is_below_data => false,
            "get" => has_name(arguments) || noun.is_some() && !has("key user token lock", &arguments[0]),
            "set" => {
                let is_setting = |word: &String| !nearest(word, split("output timeout")).is_empty();
                arguments.iter().any(|word| path::is_parameter(word))
                    || arguments.first().is_some_and(is_setting)
                    || noun.is_some_and(|noun| has("cluster namespace config", noun))
                    || has_name(&arguments[..arguments.len().min(1)])
            }
            // Without a noun, `del c0` deletes a key and never a cluster.
            "del" => arguments.len() > 1 && noun.is_some_and(|noun| noun != "key"),
            "rename" if noun == Some("cluster") => true,
            _ => {
                let is_own = tree::is_any_verb(name)
                    || spellings::UNSUPPORTED_REQUESTS.iter().any(|row| has(row.0, name));
                is_own && has_name(&arguments[..arguments.len().min(1)])
            }
        }
    }
}

/// Returns the Redis command if the line is one whatever else it could mean.
pub fn overriding_command(
    line: &[String],
    is_valid: bool,
    context: &Context,
) -> Option<Result<Words, CommandError>> {
    if is_valid && !context.is_in_transaction {
        return None;
    }
    let call = Call::parse(line)?;
    let name = call.words[0].as_str();
    let is_chosen = if is_valid {
        // The data prompt's own `set` would bypass the open transaction.
        call.is_below_data && call.refusal().is_none()
    } else if name.chars().all(|c| !c.is_lowercase()) {
        // `DUMP` alone is CHMPX's command.
        call.words != ["DUMP"]
    } else if call.is_below_data {
        path::subcommand(tree::root().find_subcommand("data")?, name).is_none()
            || has("del info scan", name) && call.refusal().is_none()
    } else {
        let mut pairs = context.inventory.slaves.values().flat_map(|slave| &slave.pairs);
        let is_typical = has("get set del info ping select watch", name)
            || name == "keys" && pairs.any(|pair| pair.protocol == Protocol::Redis);
        call.refusal().is_none()
            && (context.is_in_transaction || is_typical && !call.targets_inventory(context))
    };
    is_chosen.then(|| call.line())
}

/// Adds the Redis command of the same name to the advice for a line such as `set c0 1`.
pub fn with_advice(mut error: CommandError, line: &[String]) -> CommandError {
    let is_ambiguous = |call: &Call| !call.is_below_data && has("get set", &call.words[0]);
    if let Some(mut call) = Call::parse(line).filter(|call| is_ambiguous(call) && call.refusal().is_none()) {
        call.words[0].make_ascii_uppercase();
        let redis =
            format!("{}     (if you mean the key)", super::join_words(&[call.words, call.options].concat()));
        let advice: Words = error.next.take().into_iter().chain([redis]).collect();
        error = error.next(advice.join("\n"));
    }
    error
}

/// Returns the Redis command of a line that is no command of dkc.
pub fn fallback_command(line: &[String], context: &Context) -> Option<Result<Words, CommandError>> {
    let call = Call::parse(line).filter(|call| !call.targets_inventory(context))?;
    let name = call.words[0].to_lowercase();
    let is_own = if call.is_below_data {
        tree::root().find_subcommand("data")?.find_subcommand(&name).is_some()
    } else {
        tree::is_any_verb(&name) || spellings::noun(&name).is_some()
    };
    match call.refusal() {
        Some(_) if is_own => None,
        None if name == "exec" && !call.is_below_data => None,
        _ => Some(call.line()),
    }
}
