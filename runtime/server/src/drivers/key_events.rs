//! Publishes keyspace events (Redis's keyspace notifications) from the tablets that this server leads. One
//! tablet holds all pub/sub channels of a namespace, so the events of its other tablets are sent there as
//! writes. Each write finishes before the next is sent, so the events of a key keep their order.

use dkc_kv::operation::Act;
use dkc_kv::{Command, Key, OPERATIONS_ROOM_BYTES, Operation, Operations, Write, channels};
use dkc_platform::worker;
use dkc_router::Router;
use dkc_services::key_events::{Outbox, PendingEvents};

pub(crate) async fn publish_key_events(outbox: &Outbox, router: Router) {
    loop {
        let PendingEvents { mut events, mut lost, .. } = worker::idle(outbox.take()).await;
        events.sort_by(|one, other| one.namespace.cmp(&other.namespace));
        let mut events = events.into_iter().peekable();
        while let Some(namespace) = events.peek().map(|first| first.namespace.clone()) {
            let (mut all, mut bytes) = (Vec::new(), 0);
            while let Some(event) =
                events.next_if(|event| event.namespace == namespace && bytes < OPERATIONS_ROOM_BYTES / 2)
            {
                bytes += event.message.size_bytes();
                all.push(Operation { key: channels::KEY, act: Act::Publish(event.message) });
            }
            let count = all.len() as u64;
            let operations = Operations { key: Key { namespace, bytes: channels::KEY }, watched: None, all };
            lost += router
                .execute(Command::Write(Write::Operations(Box::new(operations))))
                .await
                .map_or(count, |_| 0);
        }
        if lost > 0 {
            tracing::warn!(lost, "key events not published");
            worker::record_error(format_args!("{lost} key events not published"));
        }
    }
}
