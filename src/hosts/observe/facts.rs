//! Parses the output of the probe script (`probe.sh`) into facts about a host, without any I/O. Unknown lines
//! are ignored for compatibility with newer probes.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::{
    CronProblem, Exposure, Firewall, HostFacts, NodeView, Obstacle, RunState, ServiceManager,
};

use super::certificates;

/// Parses the facts of one host. Fails if the output is truncated or invalid.
pub(crate) fn parse(text: &str, nodes: &[NodeName]) -> Result<HostFacts, String> {
    let mut reader = Reader::new(nodes);
    for line in text.lines() {
        let (word, value) = line.split_once('\t').unwrap_or((line, ""));
        let is_of_node = reader.node.as_mut().is_some_and(|(_, node)| node.take(word, value));
        if !is_of_node {
            reader.take(word, value);
        }
    }
    reader.finish()
}

struct Reader {
    facts: HostFacts,
    names: BTreeMap<String, NodeName>,
    node: Option<(NodeName, NodeLines)>,
    has_ended: bool,
}

impl Reader {
    fn new(nodes: &[NodeName]) -> Self {
        Reader {
            facts: empty_facts(),
            names: nodes.iter().map(|node| (node.to_string(), node.clone())).gather(),
            node: None,
            has_ended: false,
        }
    }

    fn take(&mut self, word: &str, value: &str) {
        let facts = &mut self.facts;
        match word {
            "architecture" => facts.architecture = value.into(),
            "kernel" => facts.kernel = value.into(),
            "libc" => facts.libc = value.into(),
            "machine" => facts.machine_id = Some(value.to_owned()).filter(|id| !id.is_empty()),
            "user" => facts.user = value.into(),
            "root" => facts.root = value.into(),
            "marker" => facts.root_has_marker = true,
            "foreign" => facts.root_is_foreign = true,
            "exposed" => facts.root_exposure = Some(value.into()),
            "exposed_by" => facts.is_root_exposed_by_mode = value == "mode",
            "runtime_exposed" => facts.runtime_exposure = parse_exposure(value),
            "writable" => facts.root_is_writable = true,
            "free_kb" => facts.disk_free_bytes = value.parse::<u64>().unwrap_or(0).saturating_mul(1024),
            "first_port" => facts.first_unprivileged_port = value.parse().ok(),
            "inodes" => facts.inodes_free = value.parse().ok(),
            "selinux" => facts.has_selinux = true,
            "noexec" => facts.root_is_noexec = true,
            "leftover" => facts.leftovers.push(value.into()),
            "no_linger" => facts.lacks_linger = true,
            "service" => facts.service = parse_service_manager(value),
            "user_sandbox" => facts.user_sandbox = Some(value == "yes"),
            "login_user_only" => facts.login_user_only = Some(value.into()),
            "program" => facts.programs.extend(program_with_bytes(value)),
            "listen" => {
                facts.listening.extend(dkc_platform::socket_table::address(value).map(|it| it.to_string()))
            }
            "other" => drop(facts.other_nodes.insert(value.into())),
            "node" => {
                self.end_node();
                self.node = self.names.get(value).map(|name| (name.clone(), NodeLines::default()));
            }
            "reach" => {
                if let Some((address, answer)) = value.rsplit_once(' ') {
                    facts.reaches.insert(address.into(), answer == "yes");
                }
            }
            "end" => self.has_ended = true,
            _ => facts.obstacles.extend(parse_obstacle(word, value)),
        }
    }

    fn end_node(&mut self) {
        if let Some((name, lines)) = self.node.take() {
            self.facts.nodes.insert(name, lines.view());
        }
    }

    fn finish(mut self) -> Result<HostFacts, String> {
        self.end_node();
        if !self.has_ended {
            return Err("truncated reply".into());
        }
        if self.facts.architecture.is_empty() || !self.facts.root.starts_with('/') {
            return Err("invalid reply of the probe".into());
        }
        Ok(self.facts)
    }
}

/// The probe's lines about one node, collected before they are combined into a `NodeView`.
#[derive(Default)]
struct NodeLines {
    view: NodeView,
    config: Vec<String>,
    unit_text: Vec<String>,
    certificate: Vec<String>,
    issuer: Vec<String>,
    pid: Option<u32>,
    /// The pid of the daemon itself, whether or not a supervisor or systemd runs it.
    daemon: Option<u32>,
    restarts: Option<(u64, String)>,
    gave_up: Option<String>,
    unit: BTreeMap<String, String>,
    /// Seconds since the supervisor last recorded an exit of the daemon.
    ended_s: Option<u64>,
    /// Seconds since the node's configuration or certificate was last written.
    changed_s: Option<u64>,
    /// Seconds since the host booted.
    up_s: Option<u64>,
}

impl NodeLines {
    /// Parses the line if it is about a node, and returns whether it was.
    fn take(&mut self, word: &str, value: &str) -> bool {
        match word {
            "exists" => self.view.exists = true,
            "owner" => self.view.owner = Some(value.into()),
            "closed" => self.view.is_closed = true,
            "node_marker" => self.view.marker = value.trim().parse().ok(),
            "identity" => self.view.identity = value.trim().parse().ok(),
            "torn" => drop(self.view.torn.insert(value.into())),
            "link" => self.view.program = program_of_link(value),
            "link_before" => self.view.program_before = program_of_link(value),
            "file" => {
                if let Some((digest, name)) = value.split_once(' ') {
                    self.view.files.insert(name.into(), digest.into());
                }
            }
            "author" => self.view.other_author = serde_json::from_str(value).ok(),
            "config" => self.config.push(value.into()),
            "unit_text" => self.unit_text.push(value.into()),
            "certificate" => self.certificate.push(value.into()),
            "issuer" => self.issuer.push(value.into()),
            "pid" => self.pid = value.parse().ok(),
            "daemon" => self.daemon = value.parse().ok(),
            "waiting" => self.view.waits_for = Some(value.into()),
            "restarts" => self.restarts = parse_restarts(value),
            "has_run" => self.view.has_run = true,
            "removed" => self.view.is_removed = true,
            "put_back" => {
                self.view.put_back = Some(reason_of_mark(value, "its data was restored from an older copy"))
            }
            "damaged" => self.view.damaged = Some(reason_of_mark(value, "see its log for the damaged file")),
            "gave_up" => self.gave_up = Some(value.into()),
            "wanted" => self.view.is_wanted = true,
            "ended_s" => self.ended_s = value.parse().ok().or(self.ended_s),
            "changed_s" => self.changed_s = self.changed_s.into_iter().chain(value.parse().ok()).min(),
            "up_s" => self.up_s = value.parse().ok(),
            "unit" => {
                if let Some((name, value)) = value.split_once('=') {
                    self.unit.insert(name.into(), value.into());
                }
            }
            "log" => self.view.log_tail.push(value.into()),
            _ => return false,
        }
        true
    }

    fn view(mut self) -> NodeView {
        let join_lines = |lines: &[String]| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
        self.view.config_text = (!self.config.is_empty()).then(|| join_lines(&self.config));
        self.view.unit_text = (!self.unit_text.is_empty()).then(|| join_lines(&self.unit_text));
        self.view.certificate_days = certificates::days_left(&join_lines(&self.certificate));
        self.view.certificate = certificates::view(&join_lines(&self.certificate));
        self.view.issuer_days = certificates::days_left(&join_lines(&self.issuer));
        self.view.run = self.run();
        let gave_up =
            self.gave_up.is_some() || self.unit.get("ActiveState").is_some_and(|state| state == "failed");
        self.view.has_given_up = gave_up && matches!(self.view.run, RunState::Failing { .. });
        // Ignore a stale "waiting" note. A daemon that was killed while waiting leaves the note behind, and a
        // daemon that holds its lock waits only for its data.
        let is_loading =
            self.view.waits_for.as_deref().and_then(dkcd::before_start::loading::loaded_mib).is_some();
        if self.daemon.is_some() != is_loading || !self.view.is_running() {
            self.view.waits_for = None;
        }
        self.view.restarts = match self.unit.get("NRestarts") {
            Some(count) => count.parse().unwrap_or(0),
            // The count of an earlier supervisor is obsolete.
            None => self.restarts.as_ref().filter(|_| self.pid.is_some()).map_or(0, |(count, _)| *count),
        };
        self.view.is_wanted |= self.gave_up.is_some()
            || self.unit.get("UnitFileState").is_some_and(|state| state.starts_with("enabled"));
        self.view.ended_s = self.ended_s();
        self.view.last_end = self.restarts.take().map(|(_, reason)| reason).filter(|_| self.pid.is_some());
        self.view.is_changed_since =
            self.changed_s.zip(self.view.ended_s).is_some_and(|(changed_s, ended_s)| changed_s < ended_s);
        self.view
    }

    /// Returns the seconds since the daemon last exited. systemd reports that time in microseconds since
    /// boot, with 0 for never.
    fn ended_s(&self) -> Option<u64> {
        let Some(at_us) = self.unit.get("InactiveEnterTimestampMonotonic") else { return self.ended_s };
        let at_s = at_us.parse::<u64>().ok().filter(|at_us| *at_us > 0)? / 1_000_000;
        self.up_s?.checked_sub(at_s)
    }

    /// Determines the run state from systemd if the unit is active or has failed, and otherwise from the pid
    /// file.
    fn run(&self) -> RunState {
        let unit = |name: &str| self.unit.get(name).map(String::as_str).unwrap_or_default();
        let main_pid = unit("MainPID").parse().ok().filter(|pid| *pid > 0);
        // `StatusText` is the daemon's own reason for exiting. It is empty if the daemon was killed.
        let cause = match (unit("Result"), unit("StatusText")) {
            (result, "") => result.to_owned(),
            (result, text) => format!("{result}: {text}"),
        };
        match (unit("ActiveState"), unit("SubState")) {
            ("failed", _) => RunState::failed(format!("systemd gave up ({cause})")),
            (_, "auto-restart") => {
                RunState::crash_loop(format_args!(" ({cause}), restarted {} times", unit("NRestarts")))
            }
            ("active" | "activating" | "reloading" | "deactivating", _) => match main_pid.or(self.pid) {
                Some(pid) => RunState::Running { pid },
                None => RunState::Stopped,
            },
            _ => self.supervisor_state(),
        }
    }

    fn supervisor_state(&self) -> RunState {
        match (self.pid, self.daemon, &self.restarts, &self.gave_up) {
            (Some(_), None, Some((count, reason)), _) => {
                RunState::crash_loop(format_args!(" ({reason}), restarted {count} times"))
            }
            (Some(pid), ..) => RunState::Running { pid },
            // A node under systemd has no supervisor of ours.
            (None, Some(pid), ..) if self.unit.is_empty() => RunState::Orphaned { pid },
            (None, _, _, Some(reason)) => RunState::failed(format!("supervisor {reason}")),
            (None, ..) => RunState::Stopped,
        }
    }
}

pub(crate) fn empty_facts() -> HostFacts {
    HostFacts { libc: "unknown".into(), ..HostFacts::default() }
}

fn parse_service_manager(word: &str) -> ServiceManager {
    match word {
        "system" => ServiceManager::SystemdSystem,
        "user" => ServiceManager::SystemdUser,
        "cron" => ServiceManager::Cron,
        _ => ServiceManager::Supervise,
    }
}

fn parse_obstacle(word: &str, value: &str) -> Option<Obstacle> {
    Some(match (word, value) {
        ("no_tool", _) => Obstacle::NoTool(value.into()),
        ("in_memory", _) => Obstacle::RootInMemory,
        ("fapolicyd", _) => Obstacle::Fapolicyd,
        ("firewall", "firewalld") => Obstacle::Firewall(Firewall::Firewalld),
        ("firewall", "ufw") => Obstacle::Firewall(Firewall::Ufw),
        ("journal_closed", _) => Obstacle::JournalClosed,
        ("cron", "missing") => Obstacle::Cron(CronProblem::Missing),
        ("cron", "refused") => Obstacle::Cron(CronProblem::Refused),
        ("cron", "stopped") => Obstacle::Cron(CronProblem::Stopped),
        ("cron", "stopped_openrc") => Obstacle::Cron(CronProblem::StoppedUnderOpenrc),
        ("cron", "in_no_runlevel") => Obstacle::Cron(CronProblem::InNoRunlevel),
        ("not_in_crontab", _) => Obstacle::NotInCrontab(value.parse().ok()?),
        _ => return None,
    })
}

/// Parses a program's digest and size, such as `feed 1024`.
fn program_with_bytes(value: &str) -> Option<(String, u64)> {
    let (digest, bytes) = value.split_once(' ')?;
    Some((digest.to_owned(), bytes.trim().parse().ok()?))
}

/// Parses a restart count and the last exit reason, such as `3 signal: 9 (SIGKILL): …`.
fn parse_restarts(line: &str) -> Option<(u64, String)> {
    let (count, reason) = line.split_once(' ')?;
    Some((count.parse().ok()?, reason.trim_end_matches([':', ' ']).to_owned()))
}

/// Extracts the digest from a link target of the form `../bin/<digest>/dkc`.
fn program_of_link(link: &str) -> Option<String> {
    let (folder, _) = link.rsplit_once('/')?;
    folder.rsplit('/').next().filter(|digest| !digest.is_empty()).map(str::to_owned)
}

/// Parses `DIR REASON`. These directories have no spaces in their names.
fn parse_exposure(value: &str) -> Option<Exposure> {
    let (dir, reason) = value.split_once(' ')?;
    Some(Exposure { dir: dir.into(), why: reason.into() })
}

/// Returns the text of a node's mark. Under systemd, only the node's user can read an old mark, and the text
/// is then empty.
fn reason_of_mark(text: &str, otherwise: &str) -> String {
    if text.is_empty() { otherwise } else { text }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "architecture\tx86_64\nkernel\tLinux 6.1\nlibc\tldd (Debian GLIBC 2.36) 2.36\nmachine\tabc\n\
        user\tdkc\nroot\t/var/lib/dkc\nmarker\tyes\nwritable\tyes\nfree_kb\t1024\nservice\tuser\nprogram\tfeed 1024\n\
        listen\t0100007F:1F54\nlisten\t00000000000000000000000000000000:0016\nother\tc9-0\n";

    fn facts(rest: &str) -> HostFacts {
        let nodes = [node("c0", 0), node("c0", 1)];
        parse(&format!("{HOST}{rest}reach\t10.0.0.2:8020 yes\nreach\t10.0.0.3:8020 no\nend\tyes\n"), &nodes)
            .unwrap()
    }
    fn node(cluster: &str, number: u32) -> NodeName {
        NodeName::Server(cluster.parse().unwrap(), dkc_base::ids::MemberNo(number))
    }

    #[test]
    fn host_facts_are_parsed() {
        let facts = facts("");
        assert_eq!((facts.root.as_str(), facts.disk_free_bytes), ("/var/lib/dkc", 1024 * 1024));
        assert_eq!(facts.service, ServiceManager::SystemdUser);
        assert!(facts.root_has_marker && facts.root_is_writable && !facts.root_is_foreign);
        assert_eq!(Vec::from_iter(&facts.listening), ["127.0.0.1:8020", "[::]:22"]);
        assert_eq!(facts.programs, [("feed".to_owned(), 1024)].into());
        assert_eq!(facts.other_nodes, ["c9-0".to_owned()].into());
        let reaches: Vec<_> = facts.reaches.iter().map(|(to, yes)| (to.as_str(), *yes)).collect();
        assert_eq!(reaches, [("10.0.0.2:8020", true), ("10.0.0.3:8020", false)]);
    }

    #[test]
    fn node_facts_are_parsed() {
        let uuid = "11111111-2222-4333-8444-555555555555";
        let facts = facts(&format!(
            "node\tc0-0\nexists\tyes\nnode_marker\t{uuid}\nidentity\t{uuid}\nlink\t../bin/feed/dkc\n\
             file\tabcd node.yaml\nconfig\tversion: 1\nconfig\t\nconfig\trole: x\nunit_text\t[Unit]\nunit_text\t\npid\t77\nlog\tone\nlog\ttwo\n\
             put_back\tan older copy\nnode\tc0-1\ntorn\t.dkc-node\n"
        ));
        assert_eq!(facts.nodes[&node("c0", 1)].torn, [".dkc-node".to_owned()].into());
        let view = &facts.nodes[&node("c0", 0)];
        assert_eq!(view.marker, uuid.parse().ok());
        assert_eq!(view.identity, view.marker);
        assert_eq!(view.program.as_deref(), Some("feed"));
        assert_eq!(view.config_text.as_deref(), Some("version: 1\n\nrole: x\n"));
        assert_eq!(view.unit_text.as_deref(), Some("[Unit]\n\n"));
        assert_eq!(view.run, RunState::Running { pid: 77 });
        assert_eq!(view.log_tail, ["one", "two"]);
        assert_eq!(view.put_back.as_deref(), Some("an older copy"));
        assert!(view.torn.is_empty());
    }

    #[test]
    fn the_run_state_of_a_unit_comes_from_systemd() {
        let check = |lines: &str, want: RunState| {
            let text: String = lines.split(' ').map(|line| format!("unit\t{line}\n")).collect();
            let facts = facts(&format!("node\tc0-0\nexists\tyes\n{text}"));
            assert_eq!(facts.nodes[&node("c0", 0)].run, want, "{lines}");
        };
        check("ActiveState=active SubState=running MainPID=9", RunState::Running { pid: 9 });
        check("ActiveState=inactive SubState=dead MainPID=0", RunState::Stopped);
        let message = "systemd gave up (exit-code)".to_owned();
        check("ActiveState=failed SubState=failed MainPID=0 Result=exit-code", RunState::failed(message));
        let message = "it keeps crashing (exit-code), restarted 4 times".to_owned();
        check(
            "ActiveState=activating SubState=auto-restart MainPID=0 Result=exit-code NRestarts=4",
            RunState::Failing { message, keeps_crashing: true },
        );
    }

    #[test]
    fn the_failure_cause_is_the_status_that_the_daemon_sent_to_systemd() {
        let unit = "unit\tActiveState=failed\nunit\tSubState=failed\nunit\tResult=exit-code\n";
        let output = "unit\tStatusText=node.yaml:3:1: heartbeat_ms=0 is too small\n";
        let facts = facts(&format!("node\tc0-0\nexists\tyes\n{unit}{output}"));
        let message = "systemd gave up (exit-code: node.yaml:3:1: heartbeat_ms=0 is too small)".to_owned();
        assert_eq!(facts.nodes[&node("c0", 0)].run, RunState::failed(message));
    }

    #[test]
    fn without_systemd_the_state_comes_from_the_pid_file_and_the_supervisors_last_message() {
        let check = |lines: &str, want: RunState| {
            let facts = facts(&format!("node\tc0-0\nexists\tyes\n{lines}"));
            assert_eq!(facts.nodes[&node("c0", 0)].run, want, "{lines}");
        };
        check("", RunState::Stopped);
        check("pid\t7\n", RunState::Running { pid: 7 });
        check("pid\t7\ndaemon\t8\nrestarts\t2 signal: 9 (SIGKILL): \n", RunState::Running { pid: 7 });
        check("daemon\t8\n", RunState::Orphaned { pid: 8 });
        let message = "it keeps crashing (signal: 9 (SIGKILL)), restarted 2 times".to_owned();
        check(
            "pid\t7\nrestarts\t2 signal: 9 (SIGKILL): \n",
            RunState::Failing { message, keeps_crashing: true },
        );
        let message = "supervisor ended, because".to_owned();
        check("gave_up\tended, because\n", RunState::failed(message));
    }

    #[test]
    fn node_facts_show_whether_it_should_run_and_whether_it_changed_since_it_exited() {
        let check = |lines: &str, is_wanted: bool, ended_s: Option<u64>, is_changed_since: bool| {
            let facts = facts(&format!("node\tc0-0\nexists\tyes\n{lines}"));
            let view = &facts.nodes[&node("c0", 0)];
            let actual = (view.is_wanted, view.ended_s, view.is_changed_since);
            assert_eq!(actual, (is_wanted, ended_s, is_changed_since), "{lines}");
        };
        check("changed_s\t900\nchanged_s\t\n", false, None, false);
        check("changed_s\t900\nwanted\tyes\n", true, None, false);
        check("changed_s\t900\nchanged_s\t800\ngave_up\tended\nended_s\t60\n", true, Some(60), false);
        check("changed_s\t900\nchanged_s\t20\ngave_up\tended\nended_s\t60\n", true, Some(60), true);
        let unit = "up_s\t1000\nunit\tUnitFileState=enabled\nunit\tInactiveEnterTimestampMonotonic=";
        check(&format!("changed_s\t20\n{unit}940000000\n"), true, Some(60), true);
        check(&format!("changed_s\t20\n{unit}0\n"), true, None, false);
    }

    #[test]
    fn a_node_waits_until_its_daemon_has_the_lock() {
        let check = |lines: &str, want: Option<&str>| {
            let facts = facts(&format!("node\tc0-0\nexists\tyes\n{lines}waiting\ta pause\n"));
            assert_eq!(facts.nodes[&node("c0", 0)].waits_for.as_deref(), want, "{lines}");
        };
        check("pid\t7\n", Some("a pause"));
        check("unit\tActiveState=activating\nunit\tMainPID=9\n", Some("a pause"));
        check("pid\t7\ndaemon\t8\n", None);
        check("", None);
    }

    #[test]
    fn truncated_output_is_refused() {
        let check = |text: &str, want: &str| assert_eq!(parse(text, &[]).unwrap_err(), want);
        check(HOST, "truncated reply");
        check("end\tyes\n", "invalid reply of the probe");
        check("", "truncated reply");
    }
}
