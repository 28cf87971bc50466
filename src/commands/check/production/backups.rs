//! Judges a cluster's backups by the manifests in its places, by whatever repeats them, and by their last
//! test. Only that test reads their records.

use std::path::Path;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::feed::{ClusterRole, ConsumerKind, ConsumerStatus, LAG_WARNING_MS};
use dkc_inventory::model::Inventory;
use dkc_inventory::ring_facts::RingFacts;

use super::item::Item;
use super::node::Node;
use crate::commands::backup::{self, TimerState};
use crate::errors::CommandError;
use crate::execution::preflight;
use crate::execution::session::Session;
use crate::local::store::BackupTest;
use crate::ui::{numbers, word};
use dkc_archive::{self as archive, BackupLocation};

const HOUR_MS: u64 = 3_600_000;
/// The alert `DkcBackupOld` has the same limit.
const AGE_MAX_MS: u64 = 26 * HOUR_MS;
/// Backups that are closer together were probably made by hand.
const INTERVAL_MIN_MS: u64 = HOUR_MS / 2;
/// The limit on the age of the backup that was last tested. A monthly test stays below it.
const TESTED_AGE_MAX_MS: u64 = 35 * 24 * HOUR_MS;
/// The types that `statfs` reports for NFS, CIFS, SMB2, Ceph and FUSE, whose files may be on other machines.
const NETWORK_FILE_SYSTEMS: [u32; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];

/// Where a place is, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    ServerHost,
    Directory,
    Remote,
}

struct FoundBackup {
    name: String,
    place: String,
    distance: Distance,
    taken_at_ms: u64,
    is_encrypted: bool,
}

#[derive(Default)]
pub(crate) struct Evidence {
    found: Vec<FoundBackup>,
    /// Each place that could not be read completely, with the reason.
    unread: Vec<(String, String)>,
    timer: Option<TimerState>,
    node: Option<Node>,
    /// Whether a continuous backup reports that it can restore the newest writes.
    is_followed: bool,
}

/// Returns the only item about the backups of a standby, or `None` for any other cluster.
pub(crate) fn of_standby(ring: &RingFacts<'_>) -> Option<Item> {
    let primary = &ring.standby().filter(|pair| pair.role == ClusterRole::Standby)?.partner;
    Some(Item::warn(
        format!("a standby relies on the backups of {primary}"),
        format!("check -n {primary} --production"),
    ))
}

impl Evidence {
    pub(crate) async fn collect(
        session: &Session,
        inventory: &Inventory,
        name: &ClusterName,
        ring: Option<&RingFacts<'_>>,
        node: Option<Node>,
    ) -> Result<Evidence, CommandError> {
        let is_on_server = runs_on_server(session, inventory, name).await;
        let mut evidence = Evidence {
            timer: backup::timer_state(session, name),
            node,
            is_followed: ring.is_some_and(|ring| ring.consumers().into_iter().any(is_current_backup)),
            ..Evidence::default()
        };
        let remembered =
            backup::places::remembered(session, Some(name))?.into_iter().map(|place| place.location);
        let default = backup::location(session, None)?;
        for location in remembered.chain([default.clone()]) {
            let (place, distance) =
                (location.to_string(), distance(inventory, name, &location, is_on_server));
            let entries = archive::list(&location).unwrap_or_else(|error| vec![(String::new(), Err(error))]);
            let failure = entries.iter().find_map(|(_, read)| read.as_ref().err());
            evidence.unread.extend(failure.map(|error| (place.clone(), error.to_string())));
            if entries.is_empty() && place != default.to_string() {
                evidence.unread.push((place.clone(), backup::places::NOTHING_FOUND.into()));
            }
            for (backup_name, read) in entries {
                if let Ok(manifest) = read
                    && manifest.cluster_id == inventory.clusters[name].id
                    && !backup::is_left_by_restore(&manifest)
                {
                    let (taken_at_ms, is_encrypted) =
                        (manifest.taken_at_ms, !manifest.encrypted_to.is_empty());
                    evidence.found.push(FoundBackup {
                        name: backup_name,
                        place: place.clone(),
                        distance,
                        taken_at_ms,
                        is_encrypted,
                    });
                }
            }
        }
        Ok(evidence)
    }

    /// Returns the recent backup in the best place, or else the newest backup.
    fn best(&self, now_ms: u64) -> Option<&FoundBackup> {
        self.found
            .iter()
            .max_by_key(|found| (found.is_recent(now_ms).then_some(found.distance), found.taken_at_ms))
    }

    pub(crate) fn judge(&self, name: &ClusterName, now_ms: u64) -> Vec<Item> {
        let mut items = Vec::from_iter(self.unread.iter().map(|(place, reason)| {
            Item::warn(
                format!("cannot read all of {place}: {reason}"),
                format!("backup list --from {}", word(place)),
            )
        }));
        let elsewhere = format!("choose a bucket or another host: {}", enable(name, "PLACE"));
        let Some(best) = self.best(now_ms) else {
            match &self.node {
                // This machine may lack the credentials for the node's place.
                Some(node)
                    if self.unread.iter().any(|(place, reason)| {
                        *place == node.place && reason != backup::places::NOTHING_FOUND
                    }) =>
                {
                    items.push(node.repetition(now_ms));
                }
                Some(node) => items.push(Item::fail("no backup was found", node.command(""))),
                None => items.push(Item::fail("no backup was found", elsewhere)),
            }
            return items;
        };
        let place = &best.place;
        let what = format!("{} in {place} is {} old", best.name, age(best.taken_at_ms, now_ms));
        // A new schedule would lose the options of the existing timer.
        let renew = match (&self.node, self.timer) {
            (Some(node), _) => node.command(""),
            (None, Some(_)) => systemctl("start", &backup::units::service_name(name)),
            (None, None) => enable(name, place),
        };
        items.push(if best.is_recent(now_ms) || self.is_followed {
            Item::ok(what)
        } else {
            Item::fail(what, renew)
        });
        items.push(
            self.node.as_ref().map_or_else(|| self.repetition(name, best), |node| node.repetition(now_ms)),
        );
        match best.distance {
            Distance::ServerHost => items.push(Item::fail("that place is on a server's host", elsewhere)),
            Distance::Directory => {
                items.push(Item::unknown("whether that directory outlasts this machine", elsewhere))
            }
            Distance::Remote => {}
        }
        if !best.is_encrypted {
            let advice = match &self.node {
                Some(node) => {
                    format!("backup key backup-key.txt, then {}", node.command("--encrypt-to RECIPIENT"))
                }
                None => {
                    "make a key, and add its recipient to backup-recipients.txt: backup key backup-key.txt"
                        .into()
                }
            };
            items.push(Item::warn("that backup is not encrypted", advice));
        }
        items
    }

    fn repetition(&self, name: &ClusterName, best: &FoundBackup) -> Item {
        let is_previous = |other: &FoundBackup| {
            let interval_ms = best.taken_at_ms.saturating_sub(other.taken_at_ms);
            other.place == best.place && (INTERVAL_MIN_MS..=AGE_MAX_MS).contains(&interval_ms)
        };
        match self.timer {
            Some(TimerState::Running) => Item::ok("its timer on this machine is enabled and active"),
            Some(TimerState::EndsAtLogout) => {
                Item::fail("its timer stops when you log out", "on this machine: loginctl enable-linger")
            }
            Some(TimerState::Stopped) => Item::fail(
                "its timer on this machine is disabled or stopped",
                systemctl("enable --now", &backup::units::timer_name(name)),
            ),
            None if self.is_followed => Item::ok("a continuous backup has the newest writes"),
            None if self.found.iter().any(is_previous) => Item::unknown(
                "whether the backups will continue, because you have no timer on this machine",
                format!("ask the machine that makes them: check -n {name} --production"),
            ),
            None => Item::fail(
                "you have no timer on this machine, and no series of backups was found",
                enable(name, &best.place),
            ),
        }
    }

    pub(crate) fn judge_test(&self, name: &ClusterName, test: Option<&BackupTest>, now_ms: u64) -> Item {
        let best = self.best(now_ms);
        let advice = best.map_or(format!("after the first backup: backup test -n {name}"), |best| {
            let identity = if best.is_encrypted { " --identity FILE" } else { "" };
            format!("backup test -n {name} {} --from {}{identity}", best.name, word(&best.place))
        });
        let Some(test) = test else { return Item::fail("no test is recorded here", advice) };
        let (tested, ago) = (&test.backup, age(test.tested_at_ms, now_ms));
        if let Some(reason) = &test.failure {
            let advice = match best.filter(|best| best.name == *tested) {
                Some(failed) => {
                    let keys = if failed.is_encrypted { " --encrypt-to RECIPIENT" } else { "" };
                    format!("backup create -n {} --to {}{keys}", test.cluster, word(&failed.place))
                }
                None => advice,
            };
            Item::fail(format!("{tested} failed {ago} ago: {reason}"), advice)
        } else if now_ms.saturating_sub(test.taken_at_ms) > TESTED_AGE_MAX_MS {
            Item::fail(format!("the last tested backup is {} old", age(test.taken_at_ms, now_ms)), advice)
        } else if best.is_some_and(|best| best.place != test.place.trim_end_matches('/')) {
            Item::warn(format!("{tested} passed {ago} ago, but in another place, {}", test.place), advice)
        } else {
            Item::ok(format!("{tested} passed {ago} ago"))
        }
    }
}

impl FoundBackup {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.taken_at_ms) <= AGE_MAX_MS
    }
}

fn is_current_backup(consumer: &ConsumerStatus) -> bool {
    consumer.kind == ConsumerKind::Backup
        && consumer.lag_ms.max(consumer.silent_ms) <= LAG_WARNING_MS
        && consumer.check.as_ref().is_some_and(|check| check.window.is_some() && check.problem.is_none())
}

/// Returns whether this shell runs on the host of one of the cluster's servers.
async fn runs_on_server(session: &Session, inventory: &Inventory, name: &ClusterName) -> bool {
    let hosts = inventory.hosts_of(inventory.servers_of(name));
    let asking = hosts.into_iter().map(|address| async move {
        let host = session.fleet.connected(&address).await?;
        host.is_this_machine().await.ok()
    });
    preflight::concurrently(asking).await.contains(&Some(true))
}

fn is_network_mount(path: &Path) -> bool {
    nix::sys::statfs::statfs(path)
        .is_ok_and(|found| NETWORK_FILE_SYSTEMS.contains(&(found.filesystem_type().0 as u32)))
}

fn distance(
    inventory: &Inventory,
    name: &ClusterName,
    location: &BackupLocation,
    is_on_server: bool,
) -> Distance {
    let is_of_server = |host: HostAddress| inventory.hosts_of(inventory.servers_of(name)).contains(&host);
    match location {
        BackupLocation::Directory(path) if is_on_server && !is_network_mount(path) => Distance::ServerHost,
        BackupLocation::Directory(_) => Distance::Directory,
        BackupLocation::Host { .. }
            if inventory.host_of_place(&location.to_string()).is_some_and(is_of_server) =>
        {
            Distance::ServerHost
        }
        BackupLocation::Host { .. } | BackupLocation::Bucket { .. } => Distance::Remote,
    }
}

/// A directory of this machine is left out, because the command would look for it on the node's host.
fn enable(name: &ClusterName, place: &str) -> String {
    let place = if place.starts_with('/') { "PLACE" } else { place };
    format!("backup enable -n {name} --to {}", word(place))
}

fn systemctl(verb: &str, unit: &str) -> String {
    let scope = if nix::unistd::geteuid().is_root() { "" } else { " --user" };
    format!("on this machine: systemctl{scope} {verb} {unit}")
}

fn age(time_ms: u64, now_ms: u64) -> String {
    numbers::duration(now_ms.saturating_sub(time_ms) / 1000)
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::ClusterId;
    use dkc_inventory::check::Grade;

    use super::Distance::{Directory, Remote, ServerHost};
    use super::*;

    const NOW_MS: u64 = 1000 * HOUR_MS;

    /// Each backup has a place and an age in hours.
    fn with(backups: &[(Distance, u64)]) -> Evidence {
        let found = backups.iter().map(|&(distance, hours)| FoundBackup {
            name: format!("b{hours}"),
            place: format!("/my {distance:?}"),
            distance,
            taken_at_ms: NOW_MS - hours * HOUR_MS,
            is_encrypted: distance == Remote,
        });
        Evidence { found: found.collect(), ..Evidence::default() }
    }

    #[test]
    fn backups_must_be_recent_repeated_and_away_from_the_servers() {
        let timed = |timer| Evidence { timer: Some(timer), ..with(&[(Remote, 26), (Directory, 1)]) };
        let (ok, warn, fail) = (Grade::Ok, Grade::Warn, Grade::Fail);
        for (evidence, want) in [
            (
                Evidence { unread: vec![("/b".into(), "denied".into())], ..with(&[]) },
                vec![(warn, "denied"), (fail, "no backup")],
            ),
            (timed(TimerState::Running), vec![(ok, "b26"), (ok, "timer")]),
            (timed(TimerState::Stopped), vec![(ok, "b26"), (fail, "disabled")]),
            (timed(TimerState::EndsAtLogout), vec![(ok, "b26"), (fail, "linger")]),
            (with(&[(Remote, 27), (Remote, 51)]), vec![(fail, "b27"), (warn, "will continue")]),
            (Evidence { is_followed: true, ..with(&[(Remote, 27)]) }, vec![(ok, "b27"), (ok, "continuous")]),
            (
                with(&[(Directory, 1), (Remote, 27)]),
                vec![(ok, "b1"), (fail, "no series"), (warn, "outlasts"), (warn, "encrypted")],
            ),
            (
                with(&[(ServerHost, 1)]),
                vec![(ok, "b1"), (fail, "no series"), (fail, "server's host"), (warn, "encrypted")],
            ),
        ] {
            let items = evidence.judge(&"c0".parse().unwrap(), NOW_MS);
            assert_eq!(items.len(), want.len(), "{items:?}");
            for (item, (grade, text)) in items.iter().zip(want) {
                item.assert(grade, text);
            }
        }
    }

    #[test]
    fn only_a_passed_test_of_a_recent_backup_in_the_same_place_counts() {
        let name: ClusterName = "c0".parse().unwrap();
        with(&[]).judge_test(&name, None, NOW_MS).assert(Grade::Fail, "no test");
        let passed = || BackupTest {
            backup: "b1".into(),
            place: "/my Remote/".into(),
            cluster: "c0".parse().unwrap(),
            cluster_id: ClusterId(uuid::Uuid::from_u128(1)),
            taken_at_ms: NOW_MS,
            tested_at_ms: NOW_MS,
            failure: None,
        };
        for (test, grade, text) in [
            (passed(), Grade::Ok, "passed"),
            (BackupTest { failure: Some("damaged".into()), ..passed() }, Grade::Fail, "damaged"),
            (
                BackupTest { failure: Some("damaged".into()), ..passed() },
                Grade::Fail,
                "backup create -n c0 --to '/my Remote' --encrypt-to",
            ),
            (BackupTest { taken_at_ms: 0, ..passed() }, Grade::Fail, "--identity"),
            (BackupTest { place: "/other".into(), ..passed() }, Grade::Warn, "another place"),
        ] {
            with(&[(Remote, 1)]).judge_test(&name, Some(&test), NOW_MS).assert(grade, text);
        }
    }

    #[test]
    fn a_user_and_a_port_do_not_hide_the_host_of_a_place() {
        for (login, host) in [("h1", "h1"), ("ann@h1:2222", "h1"), ("ann@[fd77::1]:22", "fd77::1")] {
            assert_eq!(
                Inventory::default().host_of_place(&format!("ssh://{login}/b")),
                Some(host.parse().unwrap())
            );
        }
    }
}
