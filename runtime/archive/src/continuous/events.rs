//! Formats changes as the JSON objects that `data watch` prints. Later releases only add fields and events.

use std::convert::Infallible;

use bytes::Bytes;
use dkc_cluster::control::Blob;
use dkc_kv::change::{Change, Edit, Element, StreamPartId};
use serde_json::{Value, json};

use super::records::records_of;

fn blob(bytes: &Bytes) -> Blob {
    Blob::compact(bytes)
}

/// Returns the event for one change.
pub fn event(change: Change) -> Value {
    let (key, edit) = match change {
        Change::Flush(_, slots) => return json!({"event": "flush", "slots": [slots.first, slots.last]}),
        Change::Key(key, edit) => (key.bytes, edit),
    };
    match edit {
        Edit::Delete => json!({"event": "delete", "key": blob(&key)}),
        // These lack the key's value, so `data watch` fails instead of printing them.
        Edit::Swap(_) | Edit::TooLarge(_) => json!({"event": "gap", "key": blob(&key)}),
        Edit::String(..) | Edit::Collection { is_new: true, .. } => {
            let mut event =
                records_of(&key, vec![edit]).pop().map_or(json!({"key": blob(&key)}), |record| json!(record));
            event["event"] = "set".into();
            event
        }
        Edit::StringParts { attributes, length, parts } => {
            let parts: Vec<Value> =
                parts.iter().map(|(offset, part)| json!({"offset": offset, "value": blob(part)})).collect();
            json!({
                "event": "update", "key": blob(&key), "type": "string", "length": length, "changes": parts,
                "flags": attributes.flags, "expires_at_ms": attributes.expires_at_ms,
            })
        }
        Edit::Collection { kind, expires_at_ms, elements, .. } => {
            let changes: Vec<Value> = elements.iter().map(element).collect();
            json!({"event": "update", "key": blob(&key), "type": kind, "changes": changes, "expires_at_ms": expires_at_ms})
        }
    }
}

fn element(element: &Element) -> Value {
    match element {
        Element::Insert(index, value) => json!({"op": "insert", "index": index, "value": blob(value)}),
        Element::RemoveRange(index, count) => json!({"op": "remove", "index": index, "count": count}),
        Element::Field(name, value) => json!({"op": "set", "name": blob(name), "value": blob(value)}),
        Element::FieldExpiry(name, at_ms) => {
            json!({"op": "expire", "name": blob(name), "expires_at_ms": at_ms})
        }
        Element::Member(name) => json!({"op": "set", "name": blob(name)}),
        Element::Scored(name, score) => {
            json!({"op": "set", "name": blob(name), "score": score.0.to_string()})
        }
        Element::Remove(name) => json!({"op": "remove", "name": blob(name)}),
        Element::StreamPart(part) => {
            let Ok(part) = part.spelled(|bytes| Ok::<_, Infallible>(blob(bytes)));
            json!({"op": "set", "part": part})
        }
        Element::RemoveStreamPart(id) => match id {
            StreamPartId::Entry(id) => json!({"op": "remove", "id": id.to_string()}),
            StreamPartId::State => json!({"op": "remove"}),
            StreamPartId::Group(group) => json!({"op": "remove", "group": blob(group)}),
            StreamPartId::Consumer(group, name) => {
                json!({"op": "remove", "group": blob(group), "consumer": blob(name)})
            }
            StreamPartId::Pending(group, id) => {
                json!({"op": "remove", "group": blob(group), "id": id.to_string()})
            }
        },
    }
}
