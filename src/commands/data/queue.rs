//! Implements `data queue` and `data keyqueue`. A queue is a list, and a key-queue is a list of alternating
//! keys and values. A push appends to the list. FIFO pops from the start, and LIFO from the end.
//!
//! *Invariant:* a push, a pop and a removal are one log entry each.

use bytes::Bytes;
use dkc_kv::Value;

use super::sealed::{DecryptArgs, EncryptArgs};
use super::server::{Server, check_answers, refused};
use super::values::{Style, from_argument, print_elements};
use super::{quoted, reply_integer, reply_strings, resp_args};
use crate::errors::{CommandError, Exit};
use crate::execution::session::Session;
use crate::ui::numbers;
use crate::words::arguments::SecretText;
use crate::words::behaviour::{Behaviour, DryRun, NoDryRun, Read, Remote};

/// Number of elements that `dump` fetches per request.
const DUMP_PAGE_ELEMENTS: u64 = 500;
const DUMP_SCREEN_ELEMENTS: u64 = 1000;
/// Maximum number of elements in one `pop`.
const POP_MAX: u64 = 10_000;

/// Queues
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "A queue is a list: Redis clients use it with RPUSH, LPOP, RPOP, LLEN and LRANGE.\n\n\
                  EXAMPLES\n  data queue push -n c0 jobs first second\n  data queue pop -n c0 jobs\n  \
                  data queue pop -n c0 jobs --lifo --count 10\n  data queue dump -n c0 jobs"
)]
pub enum QueueCommand {
    /// Add values at the end
    Push {
        #[arg(value_name = "NAME", add = crate::words::complete::keys())]
        queue: String,
        /// The values; - reads one from standard input, -- precedes values that begin with a dash
        #[arg(required = true, value_name = "VALUE")]
        values: Vec<SecretText>,
        #[command(flatten)]
        encrypt: EncryptArgs,
    },
    /// Take elements out and print them
    Pop(Pop),
    /// Remove elements without printing them
    #[command(visible_alias = "rm")]
    Remove(Remove),
    /// Print the number of elements
    Length(QueueNameArgs),
    /// Print elements and leave them
    Dump(Dump),
}

/// Queues of keys with values
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "A key-queue is a list of alternating keys and values: Redis clients push both with one RPUSH and pop both \
                  with LPOP NAME 2. Its keys are elements, not keys of the cluster.\n\n\
                  EXAMPLES\n  data keyqueue push -n c0 mail user:1 hello\n  data keyqueue pop -n c0 mail\n  \
                  data keyqueue length -n c0 mail"
)]
pub enum KeyQueueCommand {
    /// Add a key and its value at the end
    Push {
        #[arg(value_name = "NAME", add = crate::words::complete::keys())]
        queue: String,
        #[arg(value_name = "KEY")]
        element: String,
        #[command(flatten)]
        given: super::values::ValueArgs,
        #[command(flatten)]
        encrypt: EncryptArgs,
    },
    /// Take keys with their values out and print them
    Pop(Pop),
    /// Remove elements without printing them
    #[command(visible_alias = "rm")]
    Remove(Remove),
    /// Print the number of elements
    Length(QueueNameArgs),
    /// Print elements and leave them
    Dump(Dump),
}

// The arguments of a command that takes only a queue's name.
#[derive(Debug, clap::Args)]
pub struct QueueNameArgs {
    #[arg(value_name = "NAME", add = crate::words::complete::keys())]
    queue: String,
}

#[derive(Debug, clap::Args)]
pub struct Pop {
    #[arg(value_name = "NAME", add = crate::words::complete::keys())]
    queue: String,
    /// Take the newest, not the oldest
    #[arg(long)]
    lifo: bool,
    /// Number of elements
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=POP_MAX))]
    count: u64,
    #[command(flatten)]
    style: Style,
    #[command(flatten)]
    decrypt: DecryptArgs,
}

#[derive(Debug, clap::Args)]
pub struct Remove {
    #[arg(value_name = "NAME", add = crate::words::complete::keys())]
    queue: String,
    /// Number of elements
    #[arg(value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    count: u64,
    /// The newest, not the oldest
    #[arg(long)]
    lifo: bool,
}

#[derive(Debug, clap::Args)]
pub struct Dump {
    #[arg(value_name = "NAME", add = crate::words::complete::keys())]
    queue: String,
    /// Maximum number of elements, from the oldest (default: 1000 on a terminal, otherwise all)
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    style: Style,
    #[command(flatten)]
    decrypt: DecryptArgs,
}

impl QueueCommand {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            QueueCommand::Length(_) | QueueCommand::Dump(_) => Read(DryRun),
            QueueCommand::Push { .. } | QueueCommand::Pop(_) | QueueCommand::Remove(_) => Remote(NoDryRun),
        }
    }
}

impl KeyQueueCommand {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            KeyQueueCommand::Length(_) | KeyQueueCommand::Dump(_) => Read(DryRun),
            KeyQueueCommand::Push { .. } | KeyQueueCommand::Pop(_) | KeyQueueCommand::Remove(_) => {
                Remote(NoDryRun)
            }
        }
    }
}

/// The number of list elements that make up one queue element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Width {
    Value = 1,
    KeyAndValue = 2,
}

pub(crate) async fn run(
    session: &Session,
    server: &mut Server,
    command: QueueCommand,
) -> Result<(), CommandError> {
    match command {
        QueueCommand::Push { queue: name, values, encrypt } => {
            let values =
                values.iter().map(|value| from_argument(session, value)).collect::<Result<_, _>>()?;
            let values = encrypt.seal_all(session, values)?;
            push(session, server, &name, values, Width::Value).await
        }
        QueueCommand::Pop(args) => pop(session, server, args, Width::Value).await,
        QueueCommand::Remove(args) => remove(session, server, args, Width::Value).await,
        QueueCommand::Length(args) => length(session, server, &args.queue, Width::Value).await,
        QueueCommand::Dump(args) => dump(session, server, args, Width::Value).await,
    }
}

pub(crate) async fn run_key_queue(
    session: &Session,
    server: &mut Server,
    command: KeyQueueCommand,
) -> Result<(), CommandError> {
    match command {
        KeyQueueCommand::Push { queue: name, element, given, encrypt } => {
            let value = encrypt.seal_all(session, vec![given.read(session)?])?.remove(0);
            elements_of(server, &name, Width::KeyAndValue).await?;
            push(session, server, &name, vec![element.into_bytes(), value], Width::KeyAndValue).await
        }
        KeyQueueCommand::Pop(args) => pop(session, server, args, Width::KeyAndValue).await,
        KeyQueueCommand::Remove(args) => remove(session, server, args, Width::KeyAndValue).await,
        KeyQueueCommand::Length(args) => length(session, server, &args.queue, Width::KeyAndValue).await,
        KeyQueueCommand::Dump(args) => dump(session, server, args, Width::KeyAndValue).await,
    }
}

async fn push(
    session: &Session,
    server: &mut Server,
    name: &str,
    values: Vec<Vec<u8>>,
    width: Width,
) -> Result<(), CommandError> {
    let line = resp_args(&["RPUSH", name]).into_iter().chain(values.into_iter().map(Bytes::from)).collect();
    let length = reply_integer(name, server.run(line).await?)?;
    session.ui.say(&format!(
        "{}: {}",
        quoted(name.as_bytes()),
        numbers::count(length as u64 / width as u64, "element")
    ));
    Ok(())
}

async fn pop(session: &Session, server: &mut Server, args: Pop, width: Width) -> Result<(), CommandError> {
    let mut opener = args.decrypt.new_opener(session)?;
    elements_of(server, &args.queue, width).await?;
    let verb = if args.lifo { "RPOP" } else { "LPOP" };
    let count = (args.count * width as u64).to_string();
    let mut taken = reply_strings(server.run(resp_args(&[verb, &args.queue, &count])).await?);
    if width == Width::KeyAndValue && args.lifo {
        // `RPOP` returns the newest element first, so each value precedes its key.
        taken.chunks_mut(2).for_each(<[Vec<u8>]>::reverse);
    }
    if taken.is_empty() {
        if session.settings.output.is_none() && !args.style.raw {
            session.ui.data_line(&format!("{} => queue is empty", quoted(args.queue.as_bytes())));
        }
        return Err(CommandError::silent(Exit::Failed));
    }
    print_elements(session, &args.queue, group_into_queue_elements(taken, width), args.style, &mut opener)
}

/// Groups list elements into queue elements: a key (in a key-queue only) and a value.
fn group_into_queue_elements(taken: Vec<Vec<u8>>, width: Width) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
    match width {
        Width::Value => taken.into_iter().map(|value| (None, value)).collect(),
        Width::KeyAndValue => {
            let pair = |pair: &[Vec<u8>; 2]| (Some(pair[0].clone()), pair[1].clone());
            taken.as_chunks::<2>().0.iter().map(pair).collect()
        }
    }
}

/// Returns the number of queue elements. Fails for a key-queue whose list has an odd length.
async fn elements_of(server: &mut Server, name: &str, width: Width) -> Result<u64, CommandError> {
    let length = reply_integer(name, server.run(resp_args(&["LLEN", name])).await?)? as u64;
    if !length.is_multiple_of(width as u64) {
        let message = format!(
            "{} is not a key-queue: its list has {}",
            quoted(name.as_bytes()),
            numbers::count(length, "element")
        );
        return Err(refused(message).next(format!("data queue dump {}", super::server::word(name))));
    }
    Ok(length / width as u64)
}

async fn remove(
    session: &Session,
    server: &mut Server,
    args: Remove,
    width: Width,
) -> Result<(), CommandError> {
    let name = &args.queue;
    elements_of(server, name, width).await?;
    let count = args.count * width as u64;
    let (first, last) = if args.lifo {
        ("0".to_owned(), format!("-{}", count + 1))
    } else {
        (count.to_string(), "-1".into())
    };
    let (length, trim) = (resp_args(&["LLEN", name]), resp_args(&["LTRIM", name, &first, &last]));
    let answers = server.run_transaction(vec![length.clone(), trim, length], Vec::new()).await?;
    let answers = answers.unwrap_or_default();
    check_answers(name, &answers)?;
    let [Value::Integer(before), _, Value::Integer(after)] = answers[..] else {
        return Err(CommandError::bug("unexpected answer to a transaction"));
    };
    let (removed, left) = ((before - after) as u64 / width as u64, after as u64 / width as u64);
    session.ui.say(&format!(
        "{}: {} removed, {left} left",
        quoted(name.as_bytes()),
        numbers::count(removed, "element")
    ));
    if removed == 0 { Err(CommandError::silent(Exit::Failed)) } else { Ok(()) }
}

async fn length(
    session: &Session,
    server: &mut Server,
    name: &str,
    width: Width,
) -> Result<(), CommandError> {
    let length = elements_of(server, name, width).await?;
    super::print_number(session, name, length);
    Ok(())
}

async fn dump(session: &Session, server: &mut Server, args: Dump, width: Width) -> Result<(), CommandError> {
    let mut opener = args.decrypt.new_opener(session)?;
    let length = elements_of(server, &args.queue, width).await?;
    let width_elements = width as u64;
    let limit = args.limit.or(session.screen_limit(DUMP_SCREEN_ELEMENTS)).unwrap_or(u64::MAX);
    let mut all = Vec::new();
    while (all.len() as u64) < limit {
        let at = all.len() as u64;
        let count = DUMP_PAGE_ELEMENTS.min(limit - at);
        let (first, last) = (at * width_elements, (at + count) * width_elements - 1);
        let range = resp_args(&["LRANGE", &args.queue, &first.to_string(), &last.to_string()]);
        let page = group_into_queue_elements(reply_strings(server.run(range).await?), width);
        let is_end = (page.len() as u64) < count;
        all.extend(page);
        if is_end {
            break;
        }
    }
    session.say_nothing_found(all.is_empty());
    print_elements(session, &args.queue, all, args.style, &mut opener)?;
    if length > limit {
        session.ui.say(&format!("the first {limit} of {length} elements: --limit shows more"));
    }
    Ok(())
}
