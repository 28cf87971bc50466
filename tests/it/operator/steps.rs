//! The commands and accidents of a sequence. A step chooses its target when it is taken, and does nothing if
//! the cluster has no such target.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::forecast::Outcome;
use super::sequence::Sequence;
use super::site::HOSTS;
use super::view::{Member, View};

/// `Grow` adds no server to a cluster of this size.
const MEMBERS_MAX: usize = 6;
/// The numbers of replicas that a sequence configures.
const REPLICAS: RangeInclusive<u32> = 2..=5;

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Stops one server, which stays down during the next steps.
    Stop,
    /// Stops all servers and starts them again.
    StopAll,
    Start,
    RestartOne,
    RestartAll,
    RestartRolling,
    Grow,
    Shrink,
    Replace,
    Detach,
    Attach,
    Rescue,
    FewerReplicas,
    MoreReplicas,
    Deploy,
    Backup,
    Prune,
    /// Destroys the cluster, creates it again, and restores its newest backup.
    Recreate,
    /// A cluster of the same name in another inventory backs up to the same place, and prunes it.
    SameNamedClusterPrunes,
    /// Kills one server, which stays down during the next steps.
    Kill,
    LoseHost,
    LoseZone,
    /// Loses all hosts but one, which usually needs `recover`.
    LoseAllButOne,
}

impl Step {
    pub const ALL: [Step; 23] = {
        use Step::*;
        [
            Stop,
            StopAll,
            Start,
            RestartOne,
            RestartAll,
            RestartRolling,
            Grow,
            Shrink,
            Replace,
            Detach,
            Attach,
            Rescue,
            FewerReplicas,
            MoreReplicas,
            Deploy,
            Backup,
            Prune,
            Recreate,
            SameNamedClusterPrunes,
            Kill,
            LoseHost,
            LoseZone,
            LoseAllButOne,
        ]
    };
}

impl Sequence {
    /// Takes a step on a cluster that has a quorum.
    pub fn take(&mut self, step: Step) {
        let (members, has_others) = (self.view.ring.members, self.view.ring.in_service > 1);
        match step {
            Step::Stop => self.on_member("stop cluster -n c0", |it| it.is_running),
            Step::StopAll => self.stop_and_start(),
            Step::Start => _ = self.command("start cluster -n c0"),
            Step::RestartOne => self.on_member("restart cluster -n c0", |it| it.is_running),
            Step::RestartAll => _ = self.command("restart cluster -n c0"),
            Step::RestartRolling => _ = self.command("restart cluster -n c0 --rolling"),
            Step::Grow if members >= MEMBERS_MAX => {}
            Step::Grow => {
                let address = self.any_address();
                self.command(&format!("grow -n c0 {address}"));
            }
            Step::Shrink => self.on_member("shrink -n c0", |it| has_others || !it.is_in_service),
            Step::Replace => {
                let address = self.any_address();
                self.on_member(&format!("replace -n c0 --address {address}"), |_| true);
            }
            Step::Detach => self.on_member("detach -n c0", |it| has_others && it.is_in_service),
            Step::Attach => self.on_member("attach -n c0", |it| !it.is_in_service),
            Step::Rescue => self.on_member("rescue -n c0 --allow-undamaged", |it| it.is_in_service),
            Step::FewerReplicas => self.set_replicas(self.view.ring.replicas_wanted - 1),
            Step::MoreReplicas => self.set_replicas(self.view.ring.replicas_wanted + 1),
            Step::Deploy => _ = self.command("deploy -n c0"),
            Step::Backup => self.back_up(),
            Step::Prune => self.backups.prune_own(&self.site),
            Step::Recreate => self.recreate(),
            Step::SameNamedClusterPrunes => self.backups.prune_as_same_named_cluster(),
            Step::Kill => {
                let victim = self.member(|it| it.is_running).expect("a running server");
                self.kill(&[victim]);
            }
            Step::LoseHost => self.lose(|chosen, other| other.host == chosen.host),
            Step::LoseZone => self.lose(|chosen, other| other.zone == chosen.zone),
            Step::LoseAllButOne => self.lose(|chosen, other| other.host != chosen.host),
        }
    }

    /// Kills running servers, and waits until the others have noticed.
    pub fn kill(&mut self, victims: &[Member]) {
        victims.iter().for_each(|victim| self.site.kill_server(&victim.host, victim.number));
        self.view = View::settled(&self.site);
    }

    fn member(&mut self, is_fit: impl Fn(&Member) -> bool) -> Option<Member> {
        let fit: Vec<Member> = self.view.members.iter().filter(|member| is_fit(member)).cloned().collect();
        self.random.choice(fit)
    }

    /// Runs a command with `--no` of a random member that is fit for it.
    fn on_member(&mut self, line: &str, is_fit: impl Fn(&Member) -> bool) {
        if let Some(member) = self.member(is_fit) {
            self.command(&format!("{line} --no {}", member.number));
        }
    }

    /// Returns a new address on a random host, which may already have a server.
    fn any_address(&mut self) -> String {
        self.site.new_address(HOSTS[self.random.usize(..HOSTS.len())].0)
    }

    fn stop_and_start(&mut self) {
        let before = self.view.ring.clone();
        self.command("stop cluster -n c0").plan();
        self.command("start cluster -n c0").plan();
        if before.running == before.members {
            self.view = View::settled_as(&self.site, Some(&before));
        }
    }

    fn set_replicas(&mut self, count: u32) {
        if !REPLICAS.contains(&count) {
            return;
        }
        let present = self.view.ring.replicas_wanted;
        self.site.dkc(&format!("modify cluster -n c0 --replicas {count}")).ok();
        if let Outcome::Refused(_) = self.command("apply config -c c0") {
            self.site.dkc(&format!("modify cluster -n c0 --replicas {present}")).ok();
        }
    }

    fn back_up(&mut self) {
        let (name, line) = self.backups.next_creation();
        if let Outcome::Done(_) = self.command(&line) {
            self.backups.add_own(name, self.keys.clone());
        }
    }

    fn recreate(&mut self) {
        if self.backups.restoration().is_none() {
            self.back_up();
        }
        let Some((restore, keys)) = self.backups.restoration() else { return };
        for line in ["destroy cluster -n c0", "deploy -n c0", "start cluster -n c0"] {
            self.command(line).plan();
        }
        self.read_keys();
        self.command(&restore).plan();
        self.keys = keys;
    }

    /// Chooses a running server, loses the hosts of the members that `is_lost` selects, and follows the
    /// advice. Nothing is lost if no running server with data would remain.
    fn lose(&mut self, is_lost: impl Fn(&Member, &Member) -> bool) {
        let has_data = |it: &Member| it.is_running && it.is_in_service;
        let chosen = self.member(has_data).expect("a running server");
        let (lost, left): (Vec<&Member>, Vec<&Member>) =
            self.view.members.iter().partition(|other| is_lost(&chosen, other));
        if left.into_iter().any(has_data) {
            let hosts: BTreeSet<&String> = lost.into_iter().map(|member| &member.host).collect();
            hosts.into_iter().for_each(|host| self.site.lose_host(host));
            self.view = View::settled(&self.site);
            self.follow_advice();
        }
    }
}
