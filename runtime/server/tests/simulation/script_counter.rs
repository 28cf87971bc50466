//! A workload on a counter that scripts and plain writes share. Each script reads the counter, writes the
//! next number, adds that number to a stream and publishes it. A listener subscribes to the channel as a
//! slave does.

use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::channels::{Delivery, LeaderQuery, LeaderQueryKind, Listen, Topic, TopicKind};
use dkc_kv::codec::unpack;
use dkc_kv::operation::stream::IdRange;
use dkc_kv::operation::{Act, Script, StreamAct};
use dkc_kv::{Command, Operation, Operations, Read, Reply, Value, Write};
use dkc_platform::simulation::world;
use dkc_resp::{Request, request};

use crate::clients::{Client, Clients, number_of};

const SOURCE: &str = "local number = (redis.call('get', 'counter') or 0) + 1
    redis.call('set', 'counter', number)
    redis.call('xadd', 'journal', '*', number, ARGV[1])
    redis.call('publish', 'numbers', number)
    return number";
const PAUSE_MAX_MS: u64 = 80;

fn namespace() -> Namespace {
    "{journal}".parse().expect("a name")
}

fn on_journal(act: Act) -> Box<Operations> {
    Box::new(Operations::one(namespace(), Operation { key: "journal".into(), act }))
}

/// Returns all strings in a reply, at any depth of nesting.
fn texts(value: Value) -> Vec<Bytes> {
    match value {
        Value::Text(text) => vec![text],
        Value::Array(all) => all.into_iter().flat_map(texts).collect(),
        other => panic!("a stream has {other:?}"),
    }
}

impl Clients {
    pub async fn keep_journal(&self, clients: &[Client]) {
        let writers = futures::future::join_all(clients.iter().map(|client| self.count(client)));
        tokio::join!(biased; writers, self.listen(&clients[0]));
    }

    async fn count(&self, client: &Client) {
        while !self.is_over.get() {
            let call = world().chance(70).then(|| self.value());
            let operations = match (call, request(&["incr".into(), "counter".into()], 0)) {
                (None, Ok(Request::Operation(operation))) => {
                    Box::new(Operations::one(namespace(), operation))
                }
                _ => {
                    let arguments = call.iter().map(|call| call.to_string().into()).collect();
                    on_journal(Act::Script(Box::new(Script {
                        source: SOURCE.into(),
                        arguments,
                        ..Script::default()
                    })))
                }
            };
            if let Ok(Reply::Value(answer)) =
                client.execute(Command::Write(Write::Operations(operations))).await
            {
                let (Value::Integer(number), _) = Script::unpack(answer.clone()) else {
                    panic!("a count was answered with {answer:?}")
                };
                self.record.count("numbers counted beside scripts");
                self.record.journal.borrow_mut().answered.push((number as u64, call));
            }
            tokio::time::sleep(Duration::from_millis(world().draw(PAUSE_MAX_MS))).await;
        }
    }

    async fn listen(&self, client: &Client) {
        let (mut base, mut after, mut received) = (0, None, Vec::new());
        while !self.is_over.get() {
            let changes = vec![(Topic { kind: TopicKind::Channel, name: "numbers".into() }, 1)];
            let inquiry = LeaderQuery::new(
                namespace(),
                LeaderQueryKind::Listen(Listen { listener: 1, base, generation: 1, changes, after }),
            );
            if let Ok(Reply::Value(Value::Text(packed))) =
                client.execute(Command::Read(Read::Channels(Box::new(inquiry)))).await
            {
                match unpack(&packed, "delivery").expect("a delivery") {
                    Delivery::Messages { reached, messages, .. } => {
                        (base, after) = (1, Some(reached));
                        for (_, message) in messages {
                            self.record.count("messages heard");
                            received.push(number_of(&message.payload));
                        }
                    }
                    Delivery::UnknownBase => base = 0,
                    Delivery::Gap => {
                        after = None;
                        self.record.count("gaps in messages");
                        self.record.journal.borrow_mut().received.push(std::mem::take(&mut received));
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(1 + world().draw(PAUSE_MAX_MS))).await;
        }
        self.record.journal.borrow_mut().received.push(received);
    }

    pub async fn read_journal(&self, client: &Client) -> Result<(), String> {
        let read = on_journal(Act::Stream(StreamAct::Range { range: IdRange::ALL, is_reversed: false }));
        let Ok(Reply::Value(entries)) = client.execute(Command::Read(Read::Operations(read))).await else {
            return Err("the journal cannot be read after healing".into());
        };
        let entries =
            texts(entries).chunks(3).map(|entry| (number_of(&entry[1]), number_of(&entry[2]))).collect();
        self.record.journal.borrow_mut().entries = Some(entries);
        Ok(())
    }
}
