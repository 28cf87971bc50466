//! Defines the errors of inventory edits, with their codes and their advice for the operator.

use dkc_base::ids::{ClusterName, ConfigName, HostAddress, MemberNo, Namespace, NodeAddress, SlaveId};

use crate::wanted::names::unknown_name_advice;
use crate::wording::error_ids;
use crate::wording::problem::{Problem, ProblemKind};
use crate::wording::remedy::{Advice, Remedy};

fn unknown_pair(id: SlaveId, listen: Option<&str>, known: &[String]) -> String {
    match listen {
        Some(listen) => format!("slave {id} has no pair that listens on {listen}"),
        None if known.is_empty() => format!("slave {id} has no pairs"),
        None => format!("slave {id} has {} pairs: which one?", known.len()),
    }
}

/// The reason why an edit was refused. The inventory is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// DKC-E0301: the request names a host that is not registered.
    #[error("host {name} is not registered")]
    UnknownHost {
        /// The address that the operator typed.
        name: HostAddress,
        /// All registered hosts, used to suggest a correction.
        known: Vec<String>,
    },
    /// DKC-E0302: the request names a cluster that is not registered.
    #[error("cluster {name} is not registered")]
    UnknownCluster {
        /// The name that the operator typed.
        name: ClusterName,
        /// All registered clusters, used to suggest a correction.
        known: Vec<String>,
    },
    /// DKC-E0306: the request names a configuration group that is not registered.
    #[error("configuration group {name} is not registered")]
    UnknownConfig {
        /// The name that the operator typed.
        name: ConfigName,
        /// All registered groups, used to suggest a correction.
        known: Vec<String>,
        /// Whether a cluster has that name.
        is_cluster: bool,
    },
    /// DKC-E0303: the request names a slave that is not registered.
    #[error("slave {id} is not registered")]
    UnknownSlave {
        /// The id that the operator typed.
        id: SlaveId,
        /// All registered slave ids, which the advice lists.
        known: Vec<String>,
    },
    /// DKC-E0304: the request does not identify one of the slave's pairs.
    #[error("{}", unknown_pair(*id, listen.as_deref(), known))]
    UnknownPair {
        /// The slave, which is registered.
        id: SlaveId,
        /// The listen address that the operator typed, if any.
        listen: Option<String>,
        /// The listen addresses of the slave's pairs, which the advice lists.
        known: Vec<String>,
    },
    /// DKC-E0401: a `register` command was repeated with different values.
    #[error("{what} is already registered with different values")]
    Different {
        /// The kind and name of the entry, such as `cluster c0`.
        what: String,
        /// One line for each value that differs.
        differences: Vec<String>,
        /// The command that would change them.
        modify: String,
    },
    /// DKC-E0402: the entry cannot be removed, because other entries refer to it.
    #[error("{what} is in use")]
    InUse {
        /// The kind and name of the entry, such as `cluster c0`.
        what: String,
        /// The entries that refer to it.
        by: Vec<String>,
        /// The commands that remove the references.
        first: Vec<String>,
    },
    /// DKC-E0403: another server already has this address.
    #[error("address {address} already belongs to server {number} of {cluster}")]
    AddressTaken {
        /// The requested host and node port.
        address: NodeAddress,
        /// The cluster of the server that has the address.
        cluster: ClusterName,
        /// The member number of the server that has the address.
        number: MemberNo,
    },
    /// DKC-E0212: the request lists a server address more than once.
    #[error("address {address} is given more than once")]
    AddressTwice {
        /// The repeated address.
        address: NodeAddress,
    },
    /// DKC-E0409: `launch` needs more free hosts than are available.
    #[error("too few free hosts: {wanted} wanted, {} free", free.len())]
    TooFewHosts {
        /// The number of servers to launch.
        wanted: usize,
        /// The candidate hosts that have no node.
        free: Vec<String>,
        /// One line for each occupied candidate host, naming its nodes.
        taken: Vec<String>,
    },
    /// DKC-E0404: a pair on the same host already uses this listen address.
    #[error("slave {by} on the same host already listens on {listen}")]
    ListenTaken {
        /// The requested address and port, or Unix socket path.
        listen: String,
        /// The slave that already listens there.
        by: SlaveId,
    },
    /// DKC-E0405: a pair without a password would be reachable from other hosts.
    #[error("{listen} is not a loopback address")]
    NotLoopback {
        /// The listen address that the operator typed.
        listen: String,
    },
    /// DKC-E0410: a pair without a password would reach keys that so far need one.
    #[error("the keys of {namespace} need a password, and the pair has none")]
    OpenPair {
        /// The pair's namespace.
        namespace: Namespace,
        /// Whether the pair is on a Unix socket, which cannot have a password.
        is_socket: bool,
    },
    /// DKC-E0411: a new application would share a Redis database with another namespace.
    #[error("{database} is a Redis database of {owner}, so the two would share their keys")]
    SharedKeys {
        /// The namespace that both would use.
        database: Namespace,
        /// The namespace of database 0.
        owner: Namespace,
    },
    /// DKC-E0210: a value is invalid.
    #[error("invalid {what}: {rule}")]
    BadValue {
        /// The setting, usually with the rejected value.
        what: String,
        /// The rule that a valid value must follow.
        rule: String,
    },
    /// DKC-E0211: the request lists no host or server.
    #[error("nothing to register: no {noun} given")]
    Nothing {
        /// The kind of item that is missing, such as `host`.
        noun: &'static str,
    },
    /// DKC-E0407: the property became fixed when the cluster was bootstrapped or the slave was installed.
    #[error("{what} of {cluster} can no longer {}", if *what == "value_max_bytes" { "be lowered" } else { "change" })]
    Fixed {
        /// The property that the request would change.
        what: &'static str,
        /// The affected cluster.
        cluster: ClusterName,
        /// Why it cannot change.
        why: &'static str,
    },
    /// DKC-E0408: the cluster or slave is still installed, and unregistering would leave it running.
    #[error("{what} is installed on its hosts")]
    Deployed {
        /// The kind and name of the entry, such as `cluster c0`.
        what: String,
        /// The command that removes it from its hosts.
        remove: String,
    },
    /// DKC-E0213: a local host was given login settings.
    #[error("--local excludes an SSH port, user or key")]
    LocalWithLogin,
}

impl EditError {
    /// Fails with [`EditError::Different`] if there are any differences.
    pub(super) fn require_same(what: String, differences: Vec<String>, modify: String) -> Result<(), Self> {
        if differences.is_empty() { Ok(()) } else { Err(EditError::Different { what, differences, modify }) }
    }

    /// Returns the kind of error, which determines the shell's exit status.
    pub fn kind(&self) -> ProblemKind {
        use EditError::*;
        match self {
            UnknownHost { .. }
            | UnknownCluster { .. }
            | UnknownConfig { .. }
            | UnknownSlave { .. }
            | UnknownPair { .. } => ProblemKind::UnknownName,
            BadValue { .. } | Nothing { .. } | AddressTwice { .. } | LocalWithLogin => ProblemKind::Usage,
            _ => ProblemKind::Refused,
        }
    }

    /// Returns the error code, which the `explain` command accepts. Codes are stable and never reused.
    pub fn code(&self) -> &'static str {
        use EditError::*;
        match self {
            UnknownHost { .. } => error_ids::UNKNOWN_HOST,
            UnknownCluster { .. } => error_ids::UNKNOWN_CLUSTER,
            UnknownSlave { .. } => error_ids::UNKNOWN_SLAVE,
            UnknownPair { .. } => error_ids::UNKNOWN_PAIR,
            UnknownConfig { .. } => error_ids::UNKNOWN_CONFIG,
            Different { .. } => error_ids::ALREADY_REGISTERED,
            InUse { .. } => error_ids::IN_USE,
            AddressTaken { .. } => error_ids::ADDRESS_TAKEN,
            ListenTaken { .. } => error_ids::LISTEN_TAKEN,
            TooFewHosts { .. } => error_ids::TOO_FEW_HOSTS,
            NotLoopback { .. } => error_ids::NOT_LOOPBACK,
            OpenPair { .. } => error_ids::OPEN_PAIR,
            SharedKeys { .. } => error_ids::SHARED_KEYS,
            Fixed { .. } => error_ids::FIXED,
            Deployed { .. } => error_ids::DEPLOYED,
            BadValue { .. } => error_ids::BAD_VALUE,
            Nothing { .. } => error_ids::NOTHING_GIVEN,
            AddressTwice { .. } => error_ids::ADDRESS_TWICE,
            LocalWithLogin => error_ids::LOCAL_WITH_LOGIN,
        }
    }

    fn cause(&self) -> Vec<String> {
        use EditError::*;
        match self {
            Different { differences, .. } => differences.clone(),
            TooFewHosts { free, taken, .. } => {
                let free = (!free.is_empty()).then(|| format!("free: {}", free.join(", ")));
                free.into_iter().chain(taken.iter().cloned()).collect()
            }
            InUse { by, .. } => vec![format!("used by {}", by.join(", "))],
            NotLoopback { .. } => {
                vec![
                    "other hosts could reach it, and without a password it gives full access to the data"
                        .into(),
                ]
            }
            OpenPair { .. } => vec!["every user of the pair's host could read and change them".into()],
            SharedKeys { owner, database } => vec![format!("FLUSHALL of {owner} would erase {database}")],
            Fixed { why, .. } => vec![(*why).into()],
            Deployed { .. } => vec!["its files and running processes would stay there".into()],
            _ => Vec::new(),
        }
    }

    /// Returns the next steps for the operator, with their remedies.
    pub fn advice(&self) -> Vec<Advice> {
        use EditError::*;
        match self {
            UnknownHost { name, known } => {
                let mut advice = unknown_name_advice(name.as_str(), known.iter().cloned(), "host");
                advice.push(format!("register host {name}").into());
                advice
            }
            UnknownCluster { name, known } => {
                unknown_name_advice(name.as_str(), known.iter().cloned(), "cluster")
            }
            UnknownConfig { name, is_cluster: true, .. } => {
                vec![format!("{name} is a cluster: -c {name}").into()]
            }
            UnknownConfig { name, known, .. } => {
                let mut advice = unknown_name_advice(name.as_str(), known.iter().cloned(), "config");
                advice.push(format!("register config -n {name}").into());
                advice
            }
            UnknownSlave { known, .. } if known.is_empty() => vec!["register slave --cluster NAME".into()],
            UnknownSlave { known, .. } => vec![format!("registered: {}", known.join(", ")).into()],
            UnknownPair { id, known, .. } if known.is_empty() => {
                vec![format!("register pair --id {id}").into()]
            }
            UnknownPair { listen: None, known, .. } => {
                known.iter().map(|listen| format!("--listen {listen}").into()).collect()
            }
            UnknownPair { known, .. } => vec![format!("it has {}", known.join(", ")).into()],
            Different { modify, .. } => vec![Remedy::OnSpareHost.described(modify)],
            InUse { first, .. } => first.iter().map(Advice::from).collect(),
            AddressTaken { cluster, .. } => {
                vec!["use another port".into(), format!("show cluster {cluster}").into()]
            }
            TooFewHosts { .. } => {
                vec!["register host --group GROUP HOST".into(), "or add --from with other hosts".into()]
            }
            ListenTaken { by, .. } => vec!["use another port".into(), format!("show slave --id {by}").into()],
            NotLoopback { .. } => vec![
                "--listen 127.0.0.1:11211".into(),
                "--listen /path/of/a.sock".into(),
                Remedy::Add(vec!["--password".into()])
                    .described("or add --password: applications then use TLS and a password"),
            ],
            OpenPair { is_socket, .. } => {
                let protect =
                    Remedy::Add(vec!["--password".into()]).described("add --password, for a new password");
                let open =
                    "to open the keys on purpose, add --no-password to register pair or modify pair".into();
                (!is_socket).then_some(protect).into_iter().chain([open]).collect()
            }
            SharedKeys { database, .. } => {
                let one_slot =
                    Remedy::Add(vec!["--one-slot".into()]).described("add --one-slot, for keys of its own");
                let rename = "choose another name for the application".into();
                database.tag().is_none().then_some(one_slot).into_iter().chain([rename]).collect()
            }
            Deployed { remove, .. } => vec![
                remove.into(),
                Remedy::Add(vec!["--forget".into()]).described("or add --forget and clean up by hand"),
            ],
            _ => Vec::new(),
        }
    }

    /// Converts the error to the form that the shell prints.
    pub fn problem(&self) -> Problem {
        Problem {
            code: self.code(),
            kind: self.kind(),
            what: self.to_string(),
            cause: self.cause(),
            advice: self.advice().into_iter().map(|line| line.text).collect(),
        }
    }
}
