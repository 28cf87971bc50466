//! Carries out the commands that concern the connections of a whole application, on all its pairs and slaves.
//!
//! *Invariant:* such a command returns an error unless every connected slave of the namespace has answered.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::{Fault, Value};
use dkc_resp::slave::ScriptVerb;
use dkc_tablet::ANSWER_MAX_BYTES;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::inbox::PushItem;
use super::{CommandResult, Resp};
use crate::protocol::Service;

/// How often a `MONITOR` fetches the commands of the other pairs.
const MONITOR_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Task {
    List(Vec<Bytes>),
    Kill(Vec<Bytes>),
    Unblock(Vec<Bytes>),
    Pause(Vec<Bytes>),
    Unpause,
    FlushScripts,
    /// Returns the commands since the last such task, in the databases of this bit mask.
    Monitor(u32),
}

#[derive(Serialize, Deserialize)]
struct Question {
    namespace: Namespace,
    /// The id of the client that has sent the command.
    client: u64,
    task: Task,
}

/// The result of a task on one or more pairs.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The number of clients that the task has affected.
    pub count: usize,
    pub lines: String,
    /// Whether the task has killed the client that asked for it.
    pub has_killed_asker: bool,
}

impl Findings {
    fn plus(mut self, other: Result<Findings, String>) -> Result<Findings, String> {
        let other = other?;
        self.count += other.count;
        self.has_killed_asker |= other.has_killed_asker;
        if self.lines.len() <= ANSWER_MAX_BYTES {
            self.lines += &other.lines;
        }
        Ok(self)
    }
}

/// The Redis pairs of this slave.
#[derive(Default)]
pub(crate) struct RedisPairs(Mutex<Vec<Weak<Service<Resp>>>>);

impl RedisPairs {
    pub(crate) fn add(&self, pair: &Arc<Service<Resp>>) {
        let mut all = self.0.lock();
        all.retain(|pair| pair.strong_count() > 0);
        all.push(Arc::downgrade(pair));
    }

    /// Carries out the task in a packed question, and returns the packed result.
    pub(crate) fn answer(&self, question: &Bytes) -> Bytes {
        let pairs = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        let question =
            unpack::<Question>(question, "question of a slave").map_err(|bad| format!("ERR {bad}"));
        pack(&question.and_then(|Question { namespace, client, task }| {
            let mut own = pairs.iter().filter(|pair| pair.serving_name() == pair.router.resolve(&namespace));
            own.try_fold(Findings::default(), |all, pair| all.plus(pair.carry_out(&task, client)))
        }))
    }
}

fn unpack_findings(answer: &Bytes) -> Result<Findings, String> {
    if answer.is_empty() {
        return Ok(Findings::default());
    }
    unpack(answer, "answer of a slave").map_err(|bad| format!("ERR {bad}"))?
}

impl Service<Resp> {
    fn carry_out(&self, task: &Task, asker: u64) -> Result<Findings, String> {
        let clients = &self.common.clients;
        match task {
            Task::List(args) => return self.list_clients(args),
            Task::Kill(args) => return self.kill_clients(args, asker),
            Task::Unblock(args) => {
                return Ok(Findings { count: clients.unblock(args)?.into(), ..Findings::default() });
            }
            Task::Monitor(databases) => return self.lines_for_monitor(asker, *databases),
            Task::Pause(args) => clients.pause(args)?,
            Task::Unpause => clients.unpause(),
            Task::FlushScripts => drop(self.common.scripts.answer(ScriptVerb::Flush, &[])?),
        }
        Ok(Findings::default())
    }

    async fn on_all_pairs(&self, task: Task, client: u64) -> Result<Findings, String> {
        // An id or an address names one client, so the other slaves are asked only if it is not here.
        let wanted = match &task {
            Task::List(args) if args.first().is_some_and(|it| it.eq_ignore_ascii_case(b"id")) => {
                args.len() - 1
            }
            Task::Kill(args) if args.len() == 1 || args.iter().step_by(2).any(names_one_client) => 1,
            Task::Unblock(_) => 1,
            _ => usize::MAX,
        };
        let may_change = !matches!(task, Task::List(_) | Task::Monitor(_));
        let namespace = self.serving_name();
        let question = pack(&Question { namespace: namespace.clone(), client, task });
        let own = unpack_findings(&self.router.own_answer(question.clone()))?;
        if own.count >= wanted {
            return Ok(own);
        }
        let others = self.router.survey(&namespace, question).await.map_err(|reason| {
            let effect = if may_change { "has taken effect only on some slaves" } else { "needs all slaves" };
            format!("ERR this command {effect} of the application, because {reason}")
        })?;
        others.iter().try_fold(own, |all, answer| all.plus(unpack_findings(answer)))
    }
}

fn names_one_client(filter: &Bytes) -> bool {
    filter.eq_ignore_ascii_case(b"id") || filter.eq_ignore_ascii_case(b"addr")
}

impl Resp {
    /// Carries out a task, and returns the reply to its command.
    pub(super) async fn on_all_pairs(&mut self, task: Task) -> CommandResult {
        if let Task::Kill(args) = &task {
            self.check_address(args).await?;
            self.check_users(args).await?;
        }
        let findings = self.service.on_all_pairs(task.clone(), self.client.id).await?;
        self.is_closing |= findings.has_killed_asker;
        Ok(match task {
            Task::List(_) if findings.lines.len() > ANSWER_MAX_BYTES => Value::Fault(Fault::AnswerTooLarge),
            Task::List(_) => Value::Text(findings.lines.into()),
            Task::Kill(args) if args.len() == 1 && findings.count == 0 => {
                return Err("ERR No such client".into());
            }
            Task::Kill(args) if args.len() > 1 => Value::count(findings.count),
            Task::Unblock(_) => Value::count(findings.count),
            Task::Monitor(databases) => {
                self.start_monitor(databases);
                Value::OKAY
            }
            _ => Value::OKAY,
        })
    }

    /// Sends a survey to the connected slaves of the namespace, and fails if one of them does not answer. A
    /// slave of 0.5.0 or earlier never answers.
    pub(super) async fn require_all_slaves(&self) -> Result<(), String> {
        let nobody = Task::List(vec!["id".into(), "1".into()]);
        self.service.on_all_pairs(nobody, self.client.id).await.map(drop)
    }

    /// Refuses to kill by an address that several clients have, as loopback addresses of different hosts can.
    async fn check_address(&self, kill: &[Bytes]) -> Result<(), String> {
        let filter = kill.as_chunks::<2>().0.iter().find(|filter| filter[0].eq_ignore_ascii_case(b"addr"));
        let Some(address) = filter.map(|filter| &filter[1]).or(kill.first().filter(|_| kill.len() == 1))
        else {
            return Ok(());
        };
        let with_address = Task::List(vec!["addr".into(), address.clone()]);
        match self.service.on_all_pairs(with_address, self.client.id).await?.count {
            0 | 1 => Ok(()),
            _ => Err("ERR several clients of the application have this address; use CLIENT KILL ID".into()),
        }
    }

    async fn check_users(&self, kill: &[Bytes]) -> Result<(), String> {
        for filter in kill.as_chunks::<2>().0.iter().filter(|filter| filter[0].eq_ignore_ascii_case(b"user"))
        {
            let name = String::from_utf8_lossy(&filter[1]);
            if !self.all_users().await?.contains_key(&*name) {
                return Err(format!("ERR No such user '{name}'"));
            }
        }
        Ok(())
    }

    /// Starts to pass the commands of all pairs to this client. It is disconnected if some are lost.
    fn start_monitor(&self, databases: u32) {
        let (service, id, inbox) = (self.service.clone(), self.client.id, self.inbox_of(&self.client));
        if !service.common.clients.add_monitor(id, databases, inbox.clone()) {
            return;
        }
        dkc_platform::task::spawn(async move {
            loop {
                tokio::time::sleep(MONITOR_INTERVAL).await;
                if !service.common.clients.is_monitor(id) {
                    return;
                }
                let Ok(findings) = service.on_all_pairs(Task::Monitor(databases), id).await else {
                    return inbox.close();
                };
                // Each line begins with its time.
                let mut lines = Vec::from_iter(findings.lines.lines());
                lines.sort_by_key(|line| line.split(' ').next());
                lines.into_iter().for_each(|line| inbox.put(PushItem::Command(line.to_owned().into())));
            }
        });
    }
}
