//! Reduces a plan's steps to a line for each host, such as `h5  c0-3: install, start`.
//!
//! *Invariant:* only checks, waits and the details of a listed task are left out. A step that stops a node or
//! deletes its data always counts as a task.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::config::{Parameter, Parameters, Setting};
use dkc_cluster::meta::MemberChange;

use super::{Action, ClusterAction, HostAction, Plan, Step};
use crate::wanted::model::NodeName;

/// Hosts with the same tasks share a line if there are at least this many.
const GROUPED_HOSTS_MIN: usize = 6;
/// The most nodes that one clause names.
const NODES_NAMED_MAX: usize = 5;
/// The starts of the lines in `node.yaml` that identify the cluster and its servers.
const MEMBER_LINES: [&str; 7] = [
    "cluster_id:",
    "node_uuid:",
    "  - number:",
    "    node_id:",
    "    node_uuid:",
    "    address:",
    "    zone:",
];
const STOP: &str = "stop";
const START: &str = "start";

/// The meaning of a step for the operator.
enum Task {
    Node(&'static str),
    Host(String),
    Cluster(String),
}

/// Tasks in their order, with the nodes that they apply to. A task of the host itself has no nodes.
struct Clause<'a> {
    nodes: Vec<&'a NodeName>,
    tasks: Vec<String>,
}

/// One line of the overview. A task of the whole cluster has no hosts.
struct Row<'a> {
    hosts: Vec<&'a HostAddress>,
    clauses: Vec<Clause<'a>>,
}

/// The facts about a whole plan that decide whether a step is only a detail.
struct Purpose<'a> {
    installed: BTreeSet<&'a NodeName>,
    links_program: bool,
    is_merge: bool,
}

impl<'a> Purpose<'a> {
    fn of(plan: &'a Plan) -> Purpose<'a> {
        use HostAction::{LinkProgram, MakeNode, ReturnProgram};
        let installs =
            plan.steps.iter().filter(|step| matches!(step.action.on_host(), Some(MakeNode { .. })));
        let links =
            |step: &Step| matches!(step.action.on_host(), Some(LinkProgram { .. } | ReturnProgram { .. }));
        Purpose {
            installed: installs.filter_map(|step| step.node.as_ref()).gather(),
            links_program: plan.steps.iter().any(links),
            is_merge: plan.is_merge(),
        }
    }

    fn task(&self, step: &Step) -> Option<Task> {
        match &step.action {
            Action::Host(action) => self.host_task(step, action),
            Action::Cluster { action, .. } => self.cluster_task(step, action).map(Task::Cluster),
        }
    }

    fn host_task(&self, step: &Step, action: &HostAction) -> Option<Task> {
        use HostAction::*;
        let is_new = step.node.as_ref().is_some_and(|node| self.installed.contains(node));
        let unless_new = |task| (!is_new).then_some(Task::Node(task));
        match action {
            MakeNode { .. } => Some(Task::Node("install")),
            WriteFile { .. } => unless_new("configure"),
            IssueCertificate { .. } | BringCertificate { .. } => unless_new("issue certificate"),
            TrustAuthorities { .. } => unless_new("update trusted authorities"),
            LinkProgram { .. } => unless_new("switch program"),
            InitialiseData { .. } => unless_new("initialise data"),
            InstallService { .. } => unless_new("install service"),
            ReturnProgram { .. } => Some(Task::Node("roll back")),
            ReloadNode { .. } | ReloadCertificates { .. } => Some(Task::Node("reload")),
            StartNode { .. } => Some(Task::Node(START)),
            PrepareStop { .. } => Some(Task::Node("transfer leaderships")),
            StopNode { .. } => Some(Task::Node(STOP)),
            RemoveNode { .. } => Some(Task::Node("delete with all its data")),
            MarkRemoved { .. } => Some(Task::Node("mark as removed")),
            FoundCluster { .. } => Some(Task::Cluster("create the ring".into())),
            MakeAuthority { cluster, .. } => {
                Some(Task::Cluster(format!("create a certificate authority for {cluster}")))
            }
            RotateAuthority { .. } => Some(Task::Cluster(step.action.words())),
            ReplaceAuthority { .. } => Some(Task::Cluster(step.action.words())),
            ReclaimNode { .. } => Some(Task::Node("take over the files")),
            MoveNode { .. } => Some(Task::Node("move its directory")),
            CheckRoom { .. } => None,
            Reboot { .. } => Some(Task::Host("reboot".into())),
            MakeRoot { .. } | UploadProgram { .. } | PrunePrograms { .. } if self.links_program => None,
            MakeRoot { .. }
            | UploadProgram { .. }
            | PrunePrograms { .. }
            | MakeUser { .. }
            | CloseRoot { .. }
            | RemoveLeftover { .. }
            | RemoveRoot { .. }
            | RunProgram { .. } => Some(Task::Host(step.action.words())),
            CheckProgram { .. }
            | CheckConfiguration { .. }
            | CheckReboot { .. }
            | WaitReady { .. }
            | WaitJoined { .. } => None,
        }
    }

    fn cluster_task(&self, step: &Step, action: &ClusterAction) -> Option<String> {
        use ClusterAction::*;
        match action {
            BeginOperation { .. }
            | EndOperation { .. }
            | RequireTolerance { .. }
            | WaitSplit { .. }
            | WaitHealthy { .. }
            | Canary => None,
            ChangeMembers { change, about, .. } => self.member_task(change, about).map(str::to_owned),
            Merge { .. } => Some("move data to its new replicas".into()),
            RevokeSlave { id, .. } if *id != super::UNREGISTERED => {
                Some(format!("revoke the identity of slave {id}"))
            }
            IssueToken { .. } => Some("issue a token".into()),
            _ => Some(step.action.words()),
        }
    }

    fn member_task<'t>(&self, change: &MemberChange, about: &'t str) -> Option<&'t str> {
        use MemberChange::*;
        match change {
            // The impact lines of a merge list its splits, and the servers that gain or lose replicas.
            RegisterNode { .. }
            | ServiceIn { .. }
            | ServiceOut { .. }
            | SplitTablet { .. }
            | SuspendMerge
            | NoSuspendMerge
                if self.is_merge =>
            {
                None
            }
            SuspendMerge => Some("suspend merges"),
            NoSuspendMerge => Some("allow merges again"),
            AbortMerge => Some("abort the merge"),
            _ => Some(about),
        }
    }
}

impl<'a> Row<'a> {
    /// Returns the tasks that a node has had since the last task of the host itself.
    fn tasks_of(&mut self, node: &'a NodeName) -> &mut Vec<String> {
        let last = self.clauses.iter().rposition(|clause| clause.nodes.is_empty() || clause.nodes == [node]);
        let at = last.filter(|at| !self.clauses[*at].nodes.is_empty()).unwrap_or_else(|| {
            self.clauses.push(Clause { nodes: vec![node], tasks: Vec::new() });
            self.clauses.len() - 1
        });
        &mut self.clauses[at].tasks
    }

    /// Joins neighbouring clauses that have the same tasks.
    fn join_clauses(&mut self) {
        self.clauses.dedup_by(|next, kept| {
            let is_same = next.tasks == kept.tasks;
            if is_same {
                kept.nodes.append(&mut next.nodes);
            }
            is_same
        });
    }

    fn tasks(&self) -> Vec<Vec<String>> {
        self.clauses.iter().map(|clause| clause.tasks.clone()).collect()
    }

    fn label(&self) -> String {
        if self.hosts.is_empty() { "cluster".into() } else { abbreviated(&self.hosts, 1) }
    }

    fn text(&self) -> String {
        let named_max = if self.hosts.len() > 1 { 1 } else { NODES_NAMED_MAX };
        let text = |Clause { nodes, tasks }: &Clause<'_>| match nodes.as_slice() {
            [] => tasks.join(", "),
            nodes => format!("{}: {}", abbreviated(nodes, named_max), tasks.join(", ")),
        };
        join(self.clauses.iter().map(text), "; ")
    }
}

fn abbreviated(names: &[impl Display], named_max: usize) -> String {
    let named = join(names.iter().take(named_max), ", ");
    if names.len() > named_max { format!("{named} and {} more", names.len() - named_max) } else { named }
}

/// Returns a row for each host and for each task of the cluster, in the order of their first steps.
fn rows<'a>(tasks: impl IntoIterator<Item = (&'a Step, Task)>) -> Vec<Row<'a>> {
    let (mut rows, mut row_of_host) = (Vec::new(), BTreeMap::new());
    // A node that stays down during a reboot or a restore does more than restart.
    let mut just_stopped = BTreeSet::new();
    let clause = |task: String| Clause { nodes: Vec::new(), tasks: vec![task] };
    for (step, task) in tasks {
        if let Task::Cluster(task) = task {
            just_stopped.clear();
            rows.push(Row { hosts: Vec::new(), clauses: vec![clause(task)] });
            continue;
        }
        let at = *row_of_host.entry(&step.host).or_insert_with(|| {
            rows.push(Row { hosts: vec![&step.host], clauses: Vec::new() });
            rows.len() - 1
        });
        match (task, &step.node) {
            (Task::Node(task), Some(node)) => {
                let tasks = rows[at].tasks_of(node);
                match tasks.last_mut() {
                    Some(last) if task == START && last == STOP && just_stopped.contains(node) => {
                        *last = "restart".into();
                    }
                    Some(last) if last == task => {}
                    _ => tasks.push(task.into()),
                }
                just_stopped.extend((task == STOP).then_some(node));
            }
            (Task::Host(task), _) => rows[at].clauses.push(clause(task)),
            _ => rows[at].clauses.push(clause(step.action.words())),
        }
    }
    rows.iter_mut().for_each(Row::join_clauses);
    rows
}

/// Merges the rows of many hosts that have the same tasks into the first of them.
fn grouped(rows: Vec<Row<'_>>) -> Vec<Row<'_>> {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    rows.iter().for_each(|row| *counts.entry(row.tasks()).or_default() += row.hosts.len());
    let (mut kept, mut first_rows) = (Vec::<Row<'_>>::new(), BTreeMap::new());
    for row in rows {
        let first = *first_rows.entry(row.tasks()).or_insert(kept.len());
        match kept.get_mut(first).filter(|_| counts[&row.tasks()] >= GROUPED_HOSTS_MIN) {
            Some(group) => {
                group.hosts.extend(row.hosts);
                group.clauses.iter_mut().zip(row.clauses).for_each(|(to, from)| to.nodes.extend(from.nodes));
            }
            None => kept.push(row),
        }
    }
    kept
}

impl Plan {
    /// Returns a line for each host, and for each task of the cluster as a whole.
    pub(super) fn task_lines(&self) -> Vec<String> {
        let purpose = Purpose::of(self);
        let mut found = rows(self.steps.iter().filter_map(|step| Some((step, purpose.task(step)?))));
        if found.is_empty() {
            // The checks and waits are all that this plan does.
            found = rows(self.steps.iter().map(|step| (step, Task::Host(step.action.words()))));
        }
        let found = grouped(found);
        let width = found.iter().map(|row| row.label().chars().count()).max().unwrap_or(0);
        found.iter().map(|row| format!("    {:width$}  {}", row.label(), row.text())).collect()
    }

    /// Returns the lines that change in existing files. A line that several files share appears once. If the
    /// plan changes the members, their list is left out.
    pub(super) fn changed_lines(&self) -> Vec<String> {
        let changes_members = self.steps.iter().any(|step| match step.action.on_cluster() {
            Some(ClusterAction::ChangeMembers { change, .. }) => {
                matches!(change, MemberChange::RegisterNode { .. } | MemberChange::RemoveNode { .. })
            }
            _ => matches!(step.action.on_host(), Some(HostAction::FoundCluster { .. })),
        });
        let is_shown = |line: &&str| {
            let is_about_member = |text: &str| MEMBER_LINES.iter().any(|start| text.starts_with(start));
            line.strip_prefix(['+', '-']).is_some_and(|text| !(changes_members && is_about_member(text)))
        };
        let (mut seen, mut lines) = (BTreeSet::new(), Vec::new());
        for step in &self.steps {
            if let Some(HostAction::WriteFile { diff, .. }) = step.action.on_host() {
                let new: Vec<&str> =
                    diff.lines().filter(is_shown).filter(|line| !seen.contains(line)).collect();
                lines.extend(new.iter().filter_map(|line| Some(format!("      {}", for_people(line)?))));
                seen.extend(new);
            }
        }
        lines
    }
}

/// Gives the parameter in a line of a diff its unit. Returns `None` for a record that only dkc reads.
fn for_people(line: &str) -> Option<String> {
    let Some((start, value)) = line.split_once(": ") else { return Some(line.to_owned()) };
    let name = start.trim_start_matches(['+', '-', ' ']);
    match (Parameter::named(name), value.parse()) {
        _ if [Parameters::BACKUP_NODE, Parameters::MOVED_NAMESPACES].contains(&name) => None,
        (Some(parameter), Ok(number)) => {
            Some(format!("{start}: {}", parameter.spell(&Setting::Number(number))))
        }
        _ => Some(line.to_owned()),
    }
}
