//! Reads keys from an upstream, and strictly distinguishes a missing key from a failed lookup. If the
//! upstream lacks a key, the slave may write the key's mark, a hidden key that stops all further fetches.
//! After a failed lookup it must not, because the upstream may hold a value that would then be lost.

use std::sync::atomic::Ordering;

use dkc_kv::operation::Content;
use dkc_platform::clock::of_servers;

use super::{Lookup, UnsettledKey, Upstream, UpstreamKey, UpstreamRecord};
use crate::statistics::add;

impl Upstream {
    /// Returns the upstream's record for each key, `None` if it lacks the key, or the reason for a failure.
    pub(super) async fn fetch(&self, wanted: &[UnsettledKey]) -> Vec<Result<Option<UpstreamRecord>, String>> {
        add(&self.counters.upstream_asked, wanted.len() as u64);
        let keys: Vec<UpstreamKey> = wanted.iter().map(|wanted| self.key_of(&wanted.key)).collect();
        let answers = self
            .nodes
            .exchange(
                &keys,
                |at, sent| self.dialect.put_lookup(&keys[at], sent),
                |input| self.dialect.parse_lookup(input),
            )
            .await;
        // If the upstream lacks the configured database, every key looks missing. Report an error instead, or
        // the slave could permanently stop fetching keys that exist in the intended database.
        let first = self.nodes.first_database();
        let answers = match answers {
            Ok(answers) => match self.has_database(first).await {
                Ok(true) => Ok(answers),
                Ok(false) => Err(format!("it has no database {first}")),
                Err(reason) => Err(reason),
            },
            Err(reason) => Err(reason),
        };
        let answers = match answers {
            Ok(answers) => answers,
            Err(reason) => {
                add(&self.counters.upstream_failed, wanted.len() as u64);
                return wanted.iter().map(|_| Err(self.fetch_error(&reason))).collect();
            }
        };
        let now_ms = of_servers::now_ms();
        let expires_at_ms = |left_ms: Option<u64>| left_ms.map(|left_ms| now_ms.saturating_add(left_ms));
        let held = |answer: Lookup| match answer {
            Lookup::Found { content, flags, left_ms } => {
                Some(UpstreamRecord::new(content, flags, expires_at_ms(left_ms)))
            }
            Lookup::Unpacked { content, field_expiries, left_ms } => Some(UpstreamRecord {
                field_expiries,
                ..UpstreamRecord::new(content, 0, expires_at_ms(left_ms))
            }),
            Lookup::Missing | Lookup::Collection => None,
        };
        let answers = self.fetch_collections(&keys, answers).await;
        let held: Vec<_> = answers.into_iter().map(|answer| answer.map(held)).collect();
        let found = held.iter().filter(|held| matches!(held, Ok(Some(_)))).count();
        if found > 0 {
            add(&self.counters.upstream_found, found as u64);
            self.found_ms.store(self.started.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
        held
    }

    /// Fetches the keys that turned out not to be strings, such as hashes and lists, in a second round trip.
    async fn fetch_collections(
        &self,
        keys: &[UpstreamKey],
        answers: Vec<Lookup>,
    ) -> Vec<Result<Lookup, String>> {
        let positions: Vec<usize> = (0..keys.len()).filter(|at| answers[*at] == Lookup::Collection).collect();
        let mut answers: Vec<Result<Lookup, String>> = answers.into_iter().map(Ok).collect();
        if positions.is_empty() {
            return answers;
        }
        let keys: Vec<UpstreamKey> = positions.iter().map(|at| keys[*at].clone()).collect();
        let dumps = self
            .nodes
            .exchange(
                &keys,
                |at, sent| self.dialect.put_collection_lookup(&keys[at], sent),
                |input| self.dialect.parse_lookup(input),
            )
            .await;
        let dumps = match dumps {
            Ok(dumps) => dumps.into_iter().map(|dump| self.unpack_dump(dump)).collect(),
            Err(reason) => positions.iter().map(|_| Err(self.fetch_error(&reason))).collect::<Vec<_>>(),
        };
        let failed = dumps.iter().filter(|dump| dump.is_err()).count();
        add(&self.counters.upstream_failed, failed as u64);
        positions.into_iter().zip(dumps).for_each(|(at, dump)| answers[at] = dump);
        answers
    }

    fn unpack_dump(&self, dump: Lookup) -> Result<Lookup, String> {
        let Lookup::Found { content: Content::String(payload), left_ms, .. } = dump else {
            // The key was deleted in the upstream between the first lookup and this second one.
            return Ok(Lookup::Missing);
        };
        let (content, field_expiries) =
            self.dialect.unpack(&payload).map_err(|reason| self.import_error(&reason))?;
        Ok(Lookup::Unpacked { content, field_expiries, left_ms })
    }

    fn fetch_error(&self, reason: &str) -> String {
        format!(
            "only the upstream {} may have this key, and cannot be asked: {reason}",
            self.configured.address
        )
    }

    pub(super) fn import_error(&self, reason: &str) -> String {
        let address = &self.configured.address;
        tracing::warn!(upstream = %address, why = reason, "value of the upstream not copied");
        format!(
            "the upstream {address} has this key, and it cannot be copied: {reason}; overwrite it, or delete it there"
        )
    }
}
