//! Asks a cluster for leave to stop servers, and ends such a leave.

use std::time::Duration;

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::meta::{HOLDER_SILENT_MS, OperationId};
use dkc_inventory::planning::forecast::Leave;
use dkc_platform::concurrent::join_all;
use dkc_platform::random;

use super::servers::{ANSWER_TIMEOUT, CHANGE_ANSWER_TIMEOUT, Proposal, Servers};
use crate::hosts::fleet::Script;
use crate::local::store::holder;

/// The most servers that are tried in turn to reach the meta group's leader.
pub(super) const ENDPOINTS_MAX: usize = 3;
/// Two plans that have seen each other's notices wait for a random part of this time.
const BACK_OFF_MAX_MS: u64 = 1000;
const NOTICE: &str = include_str!("scripts/stop_notice.sh");

/// The answer to a request that begins or ends a leave.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LeaveAnswer {
    Granted,
    Denied(String),
    /// The leave is incomplete, but most hosts have the notice. Another plan would find it and back off.
    Noticed,
    /// The meta group has not answered in time. The request may still take effect.
    Unknown,
}

impl LeaveAnswer {
    /// Returns the meta group's decision, if a server's reply contains one.
    fn decided_in(reply: ControlReply) -> Option<LeaveAnswer> {
        match Proposal::of(Ok(reply)) {
            Proposal::Applied => Some(LeaveAnswer::Granted),
            Proposal::Refused(message) | Proposal::LeaveHeld(message) => Some(LeaveAnswer::Denied(message)),
            Proposal::NoLeader { .. } | Proposal::Unknown(_) => None,
        }
    }

    /// Judges a request that met no other plan. `is_locked` is `None` if the leave takes no lock.
    fn unopposed(is_locked: Option<bool>, notices: usize, hosts: usize) -> LeaveAnswer {
        if is_locked.unwrap_or(notices == hosts) {
            LeaveAnswer::Granted
        } else if 2 * notices > hosts {
            LeaveAnswer::Noticed
        } else {
            LeaveAnswer::Unknown
        }
    }
}

impl Servers<'_> {
    /// Asks once. If a dead shell holds the leave, this ends it, so that the next request can succeed.
    pub(super) async fn ask_leave(&self, leave: &Leave) -> LeaveAnswer {
        let lock = if leave.takes_lock { self.lock(leave).await } else { LeaveAnswer::Granted };
        if matches!(lock, LeaveAnswer::Denied(_)) {
            return lock;
        }
        let found = self.change_notices(leave, "post", CHANGE_ANSWER_TIMEOUT).await;
        if found.iter().any(|others| !others.is_empty()) {
            self.change_notices(leave, "withdraw", ANSWER_TIMEOUT).await;
            tokio::time::sleep(Duration::from_millis(random::unique_u64() % BACK_OFF_MAX_MS)).await;
            return LeaveAnswer::Denied("another operator is stopping a server".into());
        }
        let is_locked = leave.takes_lock.then_some(matches!(lock, LeaveAnswer::Granted));
        LeaveAnswer::unopposed(is_locked, found.len(), leave.notice_roots.len())
    }

    async fn lock(&self, leave: &Leave) -> LeaveAnswer {
        self.send_lock_heartbeat(leave.id).await;
        let begin =
            ControlRequest::BeginOperation { id: leave.id, holder: holder(), what: leave.what.clone() };
        // With a shorter wait, the server could still take the lock after the plan has ended its leave.
        let answer = self.propose(&begin, CHANGE_ANSWER_TIMEOUT).await;
        if matches!(answer, LeaveAnswer::Denied(_)) {
            self.end_abandoned_leave().await;
        }
        answer
    }

    /// Keeps the leave from counting as abandoned.
    pub(super) async fn renew_leave(&self, leave: &Leave) {
        let lock = async {
            if leave.takes_lock {
                self.send_lock_heartbeat(leave.id).await;
            }
        };
        futures::future::join(lock, self.change_notices(leave, "renew", ANSWER_TIMEOUT)).await;
    }

    /// Returns whether the leave has ended. A notice that cannot be withdrawn expires.
    pub(super) async fn end_leave(&self, leave: &Leave) -> bool {
        self.change_notices(leave, "withdraw", ANSWER_TIMEOUT).await;
        !leave.takes_lock || self.unlock(leave.id).await
    }

    /// Returns whether the lock has ended. It never ends a lock with another id.
    async fn unlock(&self, id: OperationId) -> bool {
        matches!(
            self.propose(&ControlRequest::EndOperation { id }, ANSWER_TIMEOUT).await,
            LeaveAnswer::Granted
        )
    }

    /// Runs [`NOTICE`] on the leave's hosts, and returns the output of each host on which it succeeds.
    async fn change_notices(&self, leave: &Leave, action: &str, limit: Duration) -> Vec<String> {
        let (id, valid_s) = (&leave.id.0.to_string(), &(HOLDER_SILENT_MS / 1000).to_string());
        let each = leave.notice_roots.iter().map(|(address, root)| async move {
            let entry = self.inventory.host(address)?;
            let host = self.fleet.host(address, &entry).await.ok()?;
            let arguments = [action, root, leave.cluster.as_str(), id, valid_s];
            Some(host.must(Script::new("the notice", NOTICE, &arguments, limit)).await.ok()?.text())
        });
        join_all(each).await.into_iter().flatten().collect()
    }

    pub(super) async fn end_abandoned_leave(&self) {
        let answers = self.poll().await;
        if let Some(leave) = answers.facts().and_then(|facts| facts.abandoned_leave()) {
            self.unlock(leave.id).await;
        }
    }

    async fn propose(&self, request: &ControlRequest, limit: Duration) -> LeaveAnswer {
        for endpoint in self.endpoints.iter().take(ENDPOINTS_MAX) {
            let reply = self.request(endpoint, request, limit).await.ok();
            if let Some(answer) = reply.and_then(LeaveAnswer::decided_in) {
                return answer;
            }
        }
        LeaveAnswer::Unknown
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_server_that_finds_no_meta_leader_does_not_deny_the_leave() {
        for reply in [ControlReply::unreachable("no"), ControlReply::unknown("late")] {
            assert_eq!(LeaveAnswer::decided_in(reply), None);
        }
        let decided = [ControlReply::Ok, ControlReply::refusal("held")].map(LeaveAnswer::decided_in);
        assert_eq!(decided, [Some(LeaveAnswer::Granted), Some(LeaveAnswer::Denied("held".into()))]);
    }

    #[test]
    fn a_leave_without_the_lock_needs_notices_on_most_hosts() {
        use LeaveAnswer::{Granted, Noticed, Unknown};
        let answers = |is_locked| [0, 2, 3, 4].map(|notices| LeaveAnswer::unopposed(is_locked, notices, 4));
        assert_eq!(answers(Some(false)), [Unknown, Unknown, Noticed, Noticed]);
        assert_eq!(answers(None), [Unknown, Unknown, Noticed, Granted]);
        assert_eq!(answers(Some(true)), [Granted, Granted, Granted, Granted]);
    }

    #[test]
    fn a_notice_is_seen_by_other_plans_of_its_cluster_until_it_is_withdrawn_or_expires() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("receipts")).unwrap();
        let run = |action, cluster, id| {
            let arguments = ["-c", NOTICE, "sh", action, root.path().to_str().unwrap(), cluster, id, "1000"];
            let output = std::process::Command::new("sh").args(arguments).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stdout).lines().count()
        };
        let age = || {
            let notice = std::fs::File::open(root.path().join("receipts/.stopping-c0@a")).unwrap();
            notice.set_modified(SystemTime::now() - Duration::from_secs(2000)).unwrap();
        };
        assert_eq!([run("post", "c0", "a"), run("post", "c0", "a"), run("post", "c", "b")], [0; 3]);
        age();
        run("renew", "c0", "a");
        assert_eq!(run("post", "c0", "b"), 1);
        run("withdraw", "c0", "b");
        run("renew", "c0", "b");
        assert_eq!(run("post", "c0", "a"), 0);
        age();
        assert_eq!(run("post", "c0", "b"), 0);
    }
}
