//! Translates a command of an append-only file into the steps that replay it.
//!
//! Redis logs a command only if it changed something. So a condition that dkc does not know, such as `IFEQ`,
//! was met, and the replay can omit it.

use bytes::Bytes;
use dkc_kv::model::expire_fields;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{Act, CompoundAct, Content, KeyAct};
use dkc_kv::{Expiry, Operation, rdb};

/// Maximum length of a command name that a message quotes.
const NAME_MAX_BYTES: usize = 32;
/// The options that take an expiry time as their argument.
const EXPIRY_OPTIONS: [&str; 4] = ["ex", "px", "exat", "pxat"];

pub(crate) enum Step {
    Select(u64),
    Swap(u64, u64),
    FlushDatabase,
    FlushAll,
    /// A `FUNCTION` command.
    ChangeLibraries,
    Run(Operation),
    Restore {
        key: Bytes,
        content: Content,
        expiry: Expiry,
    },
    /// `HSETEX` with `KEEPTTL`.
    SetFieldsKeepingExpiry {
        key: Bytes,
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// `MOVE`, or `COPY` with `DB`.
    Transfer {
        key: Bytes,
        to: Bytes,
        database: u64,
        replaces: bool,
        removes: bool,
    },
    /// A command that dkc does not have has changed this key.
    Unsupported {
        key: Bytes,
    },
}

impl Step {
    /// Returns the keys that the step reads or writes by name.
    pub(crate) fn keys(&self) -> Vec<&Bytes> {
        match self {
            Step::Run(operation) => operation.keys().collect(),
            Step::Transfer { key, to, .. } => vec![key, to],
            Step::Restore { key, .. }
            | Step::SetFieldsKeepingExpiry { key, .. }
            | Step::Unsupported { key } => {
                vec![key]
            }
            Step::Select(_)
            | Step::Swap(..)
            | Step::FlushDatabase
            | Step::FlushAll
            | Step::ChangeLibraries => Vec::new(),
        }
    }
}

/// Returns the command's name in upper case.
pub(crate) fn name_of(command: &[Bytes]) -> String {
    let name = command.first().map_or(&[][..], |name| &name[..name.len().min(NAME_MAX_BYTES)]);
    String::from_utf8_lossy(name).to_ascii_uppercase()
}

/// Returns the steps that replay a command. Fails for a command that cannot be replayed and may affect keys
/// that it does not name, such as `EVAL`.
pub(crate) fn steps(command: &[Bytes]) -> Result<Vec<Step>, String> {
    let name = name_of(command);
    let arguments = command.get(1..).unwrap_or_default();
    let database =
        |word: &Bytes| number(word).ok_or_else(|| format!("{name} has an invalid database number"));
    let steps = match (name.as_str(), arguments) {
        ("SELECT", [number]) => Some(vec![Step::Select(database(number)?)]),
        ("SWAPDB", [one, other]) => Some(vec![Step::Swap(database(one)?, database(other)?)]),
        ("FLUSHDB", _) => Some(vec![Step::FlushDatabase]),
        ("FLUSHALL", _) => Some(vec![Step::FlushAll]),
        ("FUNCTION", _) => Some(vec![Step::ChangeLibraries]),
        ("SCRIPT" | "PUBLISH" | "SPUBLISH" | "PING", _) => Some(Vec::new()),
        // These only configure the detection of duplicates by `XADD IDMP`.
        ("XCFGSET" | "XIDMPRECORD", _) => Some(Vec::new()),
        ("EVAL" | "EVALSHA" | "FCALL" | "SELECT" | "SWAPDB", _) | (_, []) => {
            return Err(format!(
                "dkc cannot replay {name}; load the file into Redis, run SAVE, and import the RDB file"
            ));
        }
        ("MOVE", [key, number]) => {
            let (key, to, database) = (key.clone(), key.clone(), database(number)?);
            Some(vec![Step::Transfer { key, to, database, replaces: false, removes: true }])
        }
        ("COPY", [key, to, options @ ..]) if options.iter().any(|option| is_any(option, &["db"])) => {
            translate_copy(key, to, options)
        }
        // Key by key, so that a key that cannot be stored does not affect the others.
        ("DEL" | "UNLINK", keys) => Some(keys.iter().map(|key| Step::Run(delete(key))).collect()),
        ("MSET", pairs) => set_each(pairs, &[]),
        ("MSETEX", [count, rest @ ..]) => {
            counted_pairs(count, rest).and_then(|(pairs, options)| set_each(pairs, options))
        }
        ("SET", [key, value, options @ ..]) => {
            let conditions = ["ifeq", "ifne", "ifdeq", "ifdne"];
            let options = match options.iter().position(|option| is_any(option, &conditions)) {
                Some(at) => [&options[..at], options.get(at + 2..).unwrap_or_default()].concat(),
                None => options.to_vec(),
            };
            parse_as_operation("SET", &[&[key.clone(), value.clone()], &options]).map(|step| vec![step])
        }
        ("DELIFEQ", [_, _]) | ("DELEX", [_, _, _]) => {
            parse_as_operation("DEL", &[&arguments[..1]]).map(|step| vec![step])
        }
        ("HSETEX", [key, rest @ ..]) => set_fields(key, rest),
        ("HGETDEL", [_, _, _, fields @ ..]) => {
            parse_as_operation("HDEL", &[&arguments[..1], fields]).map(|step| vec![step])
        }
        ("XADD" | "XTRIM", [_, rest @ ..]) => {
            parse_as_operation(&name, &[&arguments[..1], &without_idle_stream_options(rest)])
                .map(|step| vec![step])
        }
        ("RESTORE" | "RESTORE-ASKING", [key, time, payload, options @ ..]) => {
            translate_restore(key, time, payload, options)
        }
        _ => parse_as_operation(&name, &[arguments]).map(|step| vec![step]),
    };
    Ok(steps.unwrap_or_else(|| {
        let key_at = usize::from(matches!(name.as_str(), "BITOP" | "XGROUP" | "PFDEBUG" | "MSETEX"));
        vec![Step::Unsupported { key: arguments.get(key_at).cloned().unwrap_or_default() }]
    }))
}

// The replay shifts the expiry times of simple actions only. Before you list a new compound write that has
// such a time, add an arm to `steps` that translates its command into simple actions.
const _: fn(&CompoundAct) = |act| {
    use CompoundAct::*;
    match act {
        // `steps` translates these.
        SetIfEqual { .. }
        | SetIf { .. }
        | SetMany { .. }
        | TakeFields(_)
        | SetFields { .. }
        | SetFieldsIfKey { .. }
        | RestoreExpiringHash { .. } => {}
        SelectBits { .. } | TrimReferenced { .. } => {}
        // Redis logs `HGETEX` as simpler commands, and logs no reads.
        GetFieldsAndExpire(..) => {}
        RankWithScore { .. }
        | ScanFields { .. }
        | ScanPrefix { .. }
        | ReadStreams { .. }
        | InspectGroup { .. }
        | TrackConsumers
        | IsConsumerUnseen { .. }
        | Transaction(_) => {}
    }
};

pub(crate) fn delete(key: &Bytes) -> Operation {
    Operation { key: key.clone(), act: Act::Key(KeyAct::Delete { others: Vec::new() }) }
}

fn is_any(word: &Bytes, names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn number(word: &Bytes) -> Option<u64> {
    parse_exact(word)?.try_into().ok()
}

/// Parses a command as a slave does.
fn parse_as_operation(name: &str, arguments: &[&[Bytes]]) -> Option<Step> {
    let mut args = vec![Bytes::copy_from_slice(name.as_bytes())];
    args.extend(arguments.iter().copied().flatten().cloned());
    dkc_resp::request(&args, 0).ok()?.operation().cloned().map(Step::Run)
}

/// Splits off `count` pairs.
fn counted_pairs<'w>(count: &Bytes, args: &'w [Bytes]) -> Option<(&'w [Bytes], &'w [Bytes])> {
    args.split_at_checked(usize::try_from(number(count)?).ok()?.checked_mul(2)?)
}

fn set_each(pairs: &[Bytes], options: &[Bytes]) -> Option<Vec<Step>> {
    pairs.chunks(2).map(|pair| parse_as_operation("SET", &[pair, options])).collect()
}

fn translate_copy(key: &Bytes, to: &Bytes, options: &[Bytes]) -> Option<Vec<Step>> {
    let database = number(options.get(options.iter().rposition(|option| is_any(option, &["db"]))? + 1)?)?;
    let replaces = options.iter().any(|option| is_any(option, &["replace"]));
    Some(vec![Step::Transfer { key: key.clone(), to: to.clone(), database, replaces, removes: false }])
}

fn translate_restore(key: &Bytes, time: &Bytes, payload: &Bytes, options: &[Bytes]) -> Option<Vec<Step>> {
    let expiry = match number(time)? {
        0 => Expiry::Never,
        ms if options.iter().any(|option| is_any(option, &["absttl"])) => Expiry::At(ms),
        ms => Expiry::After(ms),
    };
    let (content, field_expiries) = rdb::file::decode_dump(payload).ok()?;
    let mut steps = vec![Step::Restore { key: key.clone(), content: content?, expiry }];
    steps.extend(expire_fields(field_expiries).map(|act| Step::Run(Operation { key: key.clone(), act })));
    Some(steps)
}

/// Translates `HSETEX`, whose options may come before or after its fields.
fn set_fields(key: &Bytes, mut rest: &[Bytes]) -> Option<Vec<Step>> {
    let (mut pairs, mut expiry, mut keeps_expiry) = (&[][..], None, false);
    while let Some(option) = rest.split_off_first() {
        if is_any(option, &["fields"]) {
            (pairs, rest) = counted_pairs(rest.first()?, &rest[1..])?;
        } else if let Some(unit) = EXPIRY_OPTIONS.iter().position(|name| is_any(option, &[name])) {
            expiry =
                Some((["HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT"][unit], rest.split_off_first()?));
        } else if is_any(option, &["keepttl"]) {
            keeps_expiry = true;
        } else if !is_any(option, &["fnx", "fxx", "nx", "xx"]) {
            return None;
        }
    }
    if keeps_expiry && !pairs.is_empty() {
        let pairs = pairs.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        return Some(vec![Step::SetFieldsKeepingExpiry { key: key.clone(), pairs }]);
    }
    let mut steps = vec![parse_as_operation("HSET", &[std::slice::from_ref(key), pairs])?];
    if let Some((name, time)) = expiry {
        let fields: Vec<Bytes> = pairs.iter().step_by(2).cloned().collect();
        let head = [key.clone(), time.clone(), "FIELDS".into(), fields.len().to_string().into()];
        steps.push(parse_as_operation(name, &[&head, &fields])?);
    }
    Some(steps)
}

/// Removes the options that do not change which entries a stream has.
fn without_idle_stream_options(mut rest: &[Bytes]) -> Vec<Bytes> {
    let mut kept = Vec::new();
    while let Some(option) = rest.first() {
        let has_operator = rest.get(1).is_some_and(|next| is_any(next, &["=", "~"]));
        let (args, is_kept) = match &option.to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" => (2 + usize::from(has_operator), true),
            // Redis logs `~` as the exact trim that it has made. Its replay ignores the limit.
            b"limit" => (2, false),
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => (1, true),
            b"idmpauto" => (2, false),
            b"idmp" => (3, false),
            _ => break,
        };
        let Some(args) = rest.split_off(..args) else { break };
        if is_kept {
            kept.extend_from_slice(args);
        }
    }
    kept.extend_from_slice(rest);
    kept
}

#[cfg(test)]
mod tests {
    use dkc_resp::Access;
    use dkc_resp::testing::{EXAMPLES, words_of};

    use super::*;

    /// Redis never logs these examples. It logs `HGETEX` as `HPEXPIREAT`, `HPERSIST` or `HDEL`.
    const NEVER_LOGGED: [&str; 2] = ["hgetex ", "restore key1 0 damaged"];

    /// The replay cannot shift the expiry time of a compound action.
    #[test]
    fn every_write_of_the_command_table_can_be_replayed() {
        let has_no_expiry = |act: &Act| {
            matches!(
                act.as_compound(),
                Some(CompoundAct::SelectBits { .. } | CompoundAct::TrimReferenced { .. })
            )
        };
        let needs_arm = |step: &Step| {
            matches!(step, Step::Unsupported { .. })
                || matches!(step, Step::Run(run) if run.act.is_composed() && !has_no_expiry(&run.act))
        };
        for example in EXAMPLES.iter().filter(|it| !NEVER_LOGGED.iter().any(|start| it.starts_with(start))) {
            let args = words_of(example);
            let row = dkc_resp::find_whole(dkc_resp::whole_name(&args)).unwrap();
            if matches!(row.access, Access::Writes | Access::Grows) {
                assert!(!steps(&args).unwrap().iter().any(needs_arm), "add an arm to `steps` for {example}");
            }
        }
    }
}
