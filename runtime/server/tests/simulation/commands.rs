//! Sends moves, pops, scripts and flushes as a slave does. `dkc_history::commands` chooses and checks them.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_history::commands::{Answer, Command, Request};
use dkc_history::transactions::Status;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Fault, Key, Operation, Operations, Reply, Value};
use dkc_platform::simulation::world;
use dkc_router::RouteError;

use crate::clients::Client;
use crate::record::Record;

/// The number of times that a flush is built again for the other layout.
const REBUILDS_MAX: usize = 4;

/// Returns the name that the clients use, whichever layout the data has. The first layout is given.
pub fn namespace(is_spread: bool) -> Namespace {
    let name = if is_spread { "moving" } else { "{moving}" };
    name.parse().expect("a name")
}

fn operation(command: Command, group: u32) -> Operation {
    let words: Vec<Bytes> = command.words(group).into_iter().map(Bytes::from).collect();
    match dkc_resp::request(&words, 0).expect("a valid command") {
        dkc_resp::Request::Script { mut script, .. } => {
            // The digest only has to tell the scripts apart.
            script.digest = command.kind().into();
            Operation { key: script.keys[0].clone(), act: Act::Script(script) }
        }
        other => other.operation().cloned().or_else(|| other.on_namespace(0)).expect("an operation"),
    }
}

fn flatten(value: Value) -> Answer {
    match value {
        Value::Nil | Value::NilArray => Vec::new(),
        Value::Word(text) | Value::Text(text) => vec![String::from_utf8_lossy(&text).into_owned()],
        Value::Integer(number) => vec![number.to_string()],
        Value::Array(all) | Value::Set(all) => all.into_iter().flat_map(flatten).collect(),
        Value::Fault(fault) => vec![fault.to_string()],
        other => vec![format!("{other:?}")],
    }
}

fn answer((operation, value): (&Operation, Value)) -> Answer {
    flatten(if matches!(operation.act, Act::Script(_)) { Script::unpack(value).0 } else { value })
}

/// The router follows a namespace to its twin, except with a flush, whose form depends on the layout.
async fn execute(client: &Client, mut operations: Operations) -> Result<Reply, RouteError> {
    for _ in 0..REBUILDS_MAX {
        let is_everywhere = operations.has(Act::is_flush) && operations.key.namespace.tag().is_none();
        let sent = if is_everywhere { operations.clone().on_all_tablets() } else { operations.clone() };
        let result = client.execute(sent.into_command()).await;
        let moved = result.as_ref().err().and_then(RouteError::moved);
        match moved.and_then(|moved| moved.rename(&operations.key.namespace)) {
            Some(serving) => operations.key.namespace = serving,
            None => return result,
        }
    }
    Err(RouteError::Refused("the namespace keeps moving".into()))
}

/// Sends a request and records it. Returns whether it was answered.
async fn send(client: &Client, record: &Record, namespace: &Namespace, request: Request) -> bool {
    let all: Vec<Operation> = request.commands.iter().map(|it| operation(*it, request.group)).collect();
    let namespace = namespace.database(request.database()).expect("a name");
    let key = Key { namespace, bytes: all[0].key.clone() };
    let is_transaction = all.len() > 1 || request.has_flush();
    let operations = Operations { key, watched: is_transaction.then(Vec::new), all: all.clone() };
    let begin = record.now();
    let reply = execute(client, operations).await;
    let end = record.now();
    tracing::debug!(begin, end, ?request, ?reply, "request ended");
    let result: Result<Vec<Answer>, Status> = match reply {
        Ok(Reply::Value(Value::Fault(Fault::CrossSlot))) => {
            record.violate(format!("N1: {request:?} got CROSSSLOT, although all servers support it"));
            Err(Status::Aborted)
        }
        Ok(Reply::Value(value)) if !is_transaction => Ok(vec![answer((&all[0], value))]),
        Ok(Reply::Value(Value::Array(values))) if values.len() == all.len() => {
            Ok(all.iter().zip(values).map(answer).collect())
        }
        Ok(other) => {
            record.violate(format!("N1: {other:?} is the reply to {request:?}"));
            Err(Status::Unknown)
        }
        Err(error) if error.is_outcome_unknown() => Err(Status::Unknown),
        Err(_) => Err(Status::Aborted),
    };
    match &result {
        Ok(_) => request.commands.iter().for_each(|command| record.count(command.kind())),
        Err(Status::Unknown) => record.count("commands of unknown outcome"),
        Err(_) => record.count("commands refused"),
    }
    let is_answered = result.is_ok();
    record.commands.borrow_mut().record(request, begin, end, result);
    is_answered
}

pub async fn send_random(client: &Client, record: &Record, namespace: &Namespace) {
    let request = record.commands.borrow_mut().next_request(&mut |bound| world().draw(bound));
    send(client, record, namespace, request).await;
}

/// Reads the keys after all faults and writes have ended.
pub async fn read_all(client: &Client, record: &Record, namespace: &Namespace) -> Result<(), String> {
    let reads = record.commands.borrow().final_reads();
    for read in reads {
        let group = read.group;
        if !send(client, record, namespace, read).await {
            return Err(format!("the keys of group {group} cannot be read after healing"));
        }
    }
    Ok(())
}
