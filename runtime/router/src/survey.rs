//! Asks the other slaves of a namespace a question, through the servers to which they are connected.
//!
//! *Invariant:* a survey fails unless every slave that a reachable server knows has answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace, NodeUuid};
use dkc_cluster::wire::{Kind, SlaveSurvey, SurveyAnswer, WIRE_VERSION_SURVEYS};
use dkc_kv::codec::{pack, unpack};
use dkc_net::{Client, Target, is_large};
use dkc_platform::concurrent::join_all;

use crate::{Router, Shared};

/// A server waits for the slaves for less than this.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Answers the question of a survey. It runs on a task that reads a connection, so it must not block.
pub(crate) type Answerer = Arc<dyn Fn(Bytes) -> Bytes + Send + Sync>;

impl Router {
    /// Sets how this slave answers. Only the first call has an effect.
    pub fn answer_surveys(&self, answerer: Answerer) {
        self.shared.answerer.get_or_init(|| answerer);
    }

    /// Returns this slave's own answer to a question.
    pub fn own_answer(&self, question: Bytes) -> Bytes {
        self.shared.answerer.get().map(|answer| answer(question)).unwrap_or_default()
    }

    /// Returns the answers of the other slaves that may use the namespace, or the reason why one is missing.
    pub async fn survey(&self, namespace: &Namespace, question: Bytes) -> Result<Vec<Bytes>, String> {
        let shared = self.current();
        self.tablets().await.map_err(|error| error.to_string())?;
        let mut servers = shared.reachable_servers().await;
        let failure =
            if servers.is_empty() { "no server answers" } else { "the servers run an older release" };
        servers.retain(|server| server.wire_version() >= WIRE_VERSION_SURVEYS);
        // One server normally reaches all slaves, so the others are asked only for the rest.
        let (first, rest) = servers.split_at_checked(1).ok_or(failure)?;
        let (mut answers, mut is_answered) = (BTreeMap::<NodeUuid, Result<Bytes, String>>::new(), false);
        for round in [first, rest] {
            // A slave that was late may have carried out the task, so it is not asked again.
            let except = answers.keys().copied().chain([shared.node]).collect();
            let body =
                pack(&SlaveSurvey { namespace: namespace.clone(), except, question: question.clone() });
            for found in join_all(round.iter().map(|server| ask(server, &body))).await.into_iter().flatten() {
                is_answered = true;
                for (node, answer) in found {
                    if answers.get(&node).is_none_or(Result::is_err) {
                        answers.insert(node, answer);
                    }
                }
            }
        }
        if is_answered { answers.into_values().collect() } else { Err("no server answers".into()) }
    }
}

impl Shared {
    /// In a large ring this connects to all servers, because another slave may use any of them.
    async fn reachable_servers(&self) -> Vec<Client> {
        let targets = self.targets();
        let is_on_demand = is_large(targets.len());
        let connect = |(_, target): &(_, Target)| {
            let link = self.peers.link(target);
            async move {
                link.note_use();
                if is_on_demand || link.is_connecting() && !link.has_failed() {
                    link.client().await.ok()
                } else {
                    link.answering()
                }
            }
        };
        join_all(targets.iter().map(connect)).await.into_iter().flatten().collect()
    }
}

async fn ask(server: &Client, body: &[u8]) -> Option<Vec<SurveyAnswer>> {
    let answer = server.request(Kind::Survey, GroupId::META, body, SERVER_TIMEOUT).await.ok()?;
    unpack(&answer.body, "answers of the slaves").ok()
}
