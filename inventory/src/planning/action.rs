//! Defines the actions that a step can perform, either on one host or on the cluster as a whole.
//!
//! To add an action, define it here together with its description, then implement it in the shell: in
//! `src/execution/operation/steps/host.rs` or `src/execution/operation/steps/cluster.rs`.
//!
//! *Invariant:* every action is idempotent, so that an interrupted step can be repeated.

use dkc_base::ids::{ClusterId, ClusterName, HostAddress, Namespace, NodeId, NodeUuid, SlaveId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{MemberChange, MemberZones, NewToken, OperationId};
use dkc_cluster::salvage::SalvagePart;
use dkc_cluster::token::TokenId;
use serde::{Deserialize, Serialize};

use super::LiveRestoration;
use super::cluster_state::failure_count_text;
use super::migrate;
use super::restoration::Restoration;
use crate::edit::counted;
use crate::facts::observed::ServiceManager;
use crate::wanted::twins::MovedNamespace;

/// The placeholder id of a slave that is known only by its UUID.
pub const UNREGISTERED: SlaveId = SlaveId(u32::MAX);

/// The action of a step. The variant decides which executor in the shell carries it out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::From)]
pub enum Action {
    /// Runs on the step's host, as a shell script or as a request to a daemon there.
    #[from]
    Host(HostAction),
    /// Acts on the whole cluster through the first endpoint that answers. Saved plans and journals call this
    /// variant `Ring`.
    #[serde(rename = "Ring")]
    Cluster {
        /// The servers that answered when the plan was made, in order of preference.
        endpoints: Vec<Endpoint>,
        /// The action to perform through these servers.
        #[serde(deserialize_with = "read_action")]
        action: ClusterAction,
    },
}

fn read_action<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<ClusterAction, D::Error> {
    Ok(match ClusterAction::deserialize(deserializer)? {
        ClusterAction::TakeOver { id, holder }
            if let Some(action) = migrate::action_in_take_over(id, &holder) =>
        {
            action
        }
        action => action,
    })
}

/// The location of a server's control socket, to which the shell sends cluster actions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// The server's host.
    pub host: HostAddress,
    /// The server's directory on that host.
    pub dir: String,
}

/// A part of the data that a recovery salvages, and the server from which it is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvageSource {
    /// The host and directory of the stopped server.
    pub endpoint: Endpoint,
    /// The tablet and slots to read from that server.
    pub part: SalvagePart,
}

/// An action on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostAction {
    /// Creates the host's root directory with its marker file and `bin/`.
    MakeRoot {
        /// The host's root directory.
        root: String,
    },
    /// Makes the root directory writable only by its owner.
    CloseRoot {
        /// The host's root directory.
        root: String,
    },
    /// Creates the system user that runs a cluster's nodes, unless the user exists.
    MakeUser {
        /// The host's root directory.
        root: String,
        /// The name of the user.
        user: String,
    },
    /// Uploads the program to `<root>/bin/<digest>/dkc`, unless it is already there.
    UploadProgram {
        /// The host's root directory.
        root: String,
        /// The program's digest.
        digest: String,
        /// The program's size in bytes.
        bytes: u64,
        /// The file to upload from the operator's machine. `None` uploads the shell's own executable.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<String>,
    },
    /// Removes old programs that no node on the host uses or needs for a rollback.
    PrunePrograms {
        /// The host's root directory.
        root: String,
        /// The number of unused programs to keep. The newest ones are kept.
        keep: u32,
    },
    /// Removes a temporary file or directory that an interrupted step left below the root.
    RemoveLeftover {
        /// The host's root directory.
        root: String,
        /// The path to remove, taken from `HostFacts::leftovers`.
        path: String,
    },
    /// Creates the node's directory with its marker file and subdirectories. An existing directory must
    /// already have this node's marker.
    MakeNode {
        /// The node's directory.
        dir: String,
        /// The UUID to write into the marker.
        uuid: NodeUuid,
        /// The system user that owns the directory. `None` means the login user.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<String>,
    },
    /// Writes a text file atomically.
    WriteFile {
        /// The path of the file.
        path: String,
        /// The complete new content.
        text: String,
        /// The Unix permission bits.
        mode: u32,
        /// The SHA-256 of the file to replace. `None` means that the file must not exist.
        replaces: Option<String>,
        /// The diff shown to the operator, with secrets masked.
        diff: String,
    },
    /// Creates the certificate authority of a cluster that has not been bootstrapped yet. The authority is
    /// stored next to the inventory on the operator's machine.
    MakeAuthority {
        /// The root directory of the host that the step is listed under.
        root: String,
        /// The cluster that gets the authority.
        cluster: ClusterName,
        /// In a recovery, the id of the old cluster of the same name. Its authority is kept under another
        /// name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        instead_of: Option<ClusterId>,
    },
    /// Advances the rotation of a certificate authority by one stage, on the operator's machine.
    RotateAuthority {
        /// The root directory of the host that the step is listed under.
        root: String,
        /// The cluster whose authority is rotated.
        cluster: ClusterName,
        /// The stage to carry out.
        step: AuthorityStep,
    },
    /// Writes the cluster's current trust anchors into the node's directory. There are two during a rotation.
    TrustAuthorities {
        /// The node's directory.
        dir: String,
    },
    /// Makes the running daemon reload its certificates from disk and use them for new connections.
    ReloadCertificates {
        /// The node's directory.
        dir: String,
    },
    /// Writes a new key, a certificate signed by the cluster's authority, and the trust anchors. A server
    /// also gets its issuer certificate.
    IssueCertificate {
        /// The node's directory.
        dir: String,
        /// The node that the certificate identifies.
        uuid: NodeUuid,
        /// Whether the certificate is for a server rather than a slave.
        is_server: bool,
        /// The namespaces that a slave may access with this certificate.
        #[serde(default)]
        namespaces: Vec<Namespace>,
        /// The addresses at which applications reach a slave over TLS.
        #[serde(default)]
        addresses: Vec<HostAddress>,
    },
    /// Copies the key, certificate and trust anchors that `join` obtained into the node's directory.
    BringCertificate {
        /// The node's directory.
        dir: String,
        /// The local directory in which `join` stored these files.
        staged: String,
    },
    /// Points the link `<dir>/dkcd` at the program. `<dir>/dkcd.before` keeps the previous target for a
    /// rollback.
    LinkProgram {
        /// The node's directory.
        dir: String,
        /// The program's digest.
        digest: String,
    },
    /// Points the link `<dir>/dkcd` at the program during a rollback, and removes `<dir>/dkcd.before`.
    ReturnProgram {
        /// The node's directory.
        dir: String,
        /// The program's digest.
        digest: String,
    },
    /// Runs the program on the host to check that it accepts the node's configuration and can read the node's
    /// data. Changes nothing.
    CheckProgram {
        /// The node's directory.
        dir: String,
        /// The program's digest.
        digest: String,
    },
    /// Runs `dkcd init`, which creates the data directory with the node's identity. It never overwrites
    /// existing data.
    InitialiseData {
        /// The node's directory.
        dir: String,
        /// The identity to store in the data directory.
        uuid: NodeUuid,
    },
    /// Runs `dkcd check-config`, which validates the node's configuration file.
    CheckConfiguration {
        /// The node's directory.
        dir: String,
    },
    /// Makes the running daemon reload its configuration. The daemon refuses changes that need a restart.
    ReloadNode {
        /// The node's directory.
        dir: String,
    },
    /// Installs the node's systemd unit. Hosts without systemd do not get this step.
    InstallService {
        /// The node's directory.
        dir: String,
        /// The systemd instance: the system's or the user's.
        manager: ServiceManager,
        /// The unit's file name.
        unit: String,
        /// The unit's content.
        text: String,
    },
    /// Starts the node's daemon.
    StartNode {
        /// The node's directory.
        dir: String,
        /// The service manager that runs the node.
        manager: ServiceManager,
    },
    /// Waits until the control socket answers. For a server of a bootstrapped cluster, also waits until its
    /// tablets have leaders. For a slave, also waits until it listens.
    WaitReady {
        /// The node's directory.
        dir: String,
    },
    /// Bootstraps the cluster's ring through one server.
    FoundCluster {
        /// That server's directory.
        dir: String,
    },
    /// Transfers leaderships away before the node stops.
    PrepareStop {
        /// The node's directory.
        dir: String,
    },
    /// Stops the node's daemon.
    StopNode {
        /// The node's directory.
        dir: String,
        /// The service manager that runs the node.
        manager: ServiceManager,
    },
    /// Removes the node's service and directory. The directory is removed only if its marker has this UUID.
    RemoveNode {
        /// The node's directory.
        dir: String,
        /// The UUID that the marker must contain.
        uuid: NodeUuid,
        /// The service manager that runs the node.
        manager: ServiceManager,
    },
    /// Removes the root directory with its programs, provided that it has dkc's marker and contains no node.
    RemoveRoot {
        /// The host's root directory.
        root: String,
    },
    /// Waits until a new server has a ring map that contains it.
    WaitJoined {
        /// The server's directory.
        dir: String,
        /// The server's id in the ring.
        node_id: NodeId,
    },
    /// Marks a node's directory as removed. Its data stays.
    MarkRemoved {
        /// The node's directory.
        dir: String,
        /// The UUID that the marker must contain.
        uuid: NodeUuid,
    },
    /// Runs an operator's program, which must succeed. `resume` runs it again if it has not ended.
    RunProgram {
        /// The host's root directory.
        root: String,
        /// The program and its arguments.
        program: Vec<String>,
        /// The time limit.
        limit_s: u64,
    },
    /// Fails unless the login user may reboot the host.
    CheckReboot {
        /// The host's root directory.
        root: String,
    },
    /// Reboots the host, and waits until it accepts a login again.
    Reboot {
        /// The host's root directory.
        root: String,
        /// The time limit.
        limit_s: u64,
    },
    /// Creates a new authority for a cluster that has lost its key. The anchors that the node trusts stay
    /// trusted until the rotation ends.
    ReplaceAuthority {
        /// The directory of a server.
        dir: String,
        /// The SHA-256 that the server's trust anchors must have.
        anchors: String,
    },
    /// Gives a node's directory that came from another host, and its root, to this host's users.
    ReclaimNode {
        /// The node's directory.
        dir: String,
        /// The UUID that the marker must contain.
        uuid: NodeUuid,
        /// The system user that will own the directory. `None` means the login user.
        owner: Option<String>,
    },
    /// Fails unless the file system of another root has room for a copy of the node's directory.
    CheckRoom {
        /// The node's directory.
        dir: String,
        /// The root that will get the copy.
        target: String,
    },
    /// Copies a stopped node's directory and the programs to another root. The original becomes a leftover.
    MoveNode {
        /// The node's new directory.
        dir: String,
        /// Its directory so far.
        from: String,
        /// The UUID that the marker must contain.
        uuid: NodeUuid,
    },
}

/// A stage in the rotation to a new certificate authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthorityStep {
    /// Creates the new authority and adds it to the trust anchors. It does not sign certificates yet.
    Begin,
    /// Makes the new authority sign all further certificates.
    Switch,
    /// Removes the old authority from the trust anchors.
    End,
}

/// An action on the cluster as a whole, such as a membership change or a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterAction {
    /// Acquires the ring's lock for membership operations.
    BeginOperation {
        /// The cluster whose ring is locked.
        cluster: ClusterName,
        /// The operation that holds the lock.
        id: OperationId,
        /// The holder, shown to other operators.
        holder: String,
        /// A description of the change, shown to other operators. See [`super::MembershipChange::words`].
        what: String,
    },
    /// Releases the lock of an abandoned operation. Fails if the holder has resumed sending heartbeats.
    TakeOver {
        /// The operation that holds the lock.
        id: OperationId,
        /// The operator who started the abandoned operation.
        holder: String,
    },
    /// Releases the ring's lock.
    EndOperation {
        /// The operation that holds the lock.
        id: OperationId,
    },
    /// Submits one change of the ring to the meta group.
    ChangeMembers {
        /// The operation that holds the ring's lock, if the change belongs to one.
        operation: Option<OperationId>,
        /// The change to submit.
        change: MemberChange,
        /// The description of the change in the printed plan.
        about: String,
    },
    /// Waits until the tablets that splits have created have leaders and appear in the ring map.
    WaitSplit {
        /// The new tablets.
        tablets: Vec<TabletId>,
    },
    /// Fails if the cluster tolerates fewer failures than planned.
    RequireTolerance {
        /// The number of server failures that the cluster must tolerate.
        failures: u32,
    },
    /// Waits until members have joined and left. Sends MERGE and COMPMERGE if automerge is off.
    Merge {
        /// The operation that holds the ring's lock.
        operation: OperationId,
        /// The joining members.
        come: Vec<NodeId>,
        /// The leaving members.
        leave: Vec<NodeId>,
    },
    /// Waits until a merge has given every tablet the new number of replicas.
    MergeReplicas {
        /// The operation that holds the ring's lock.
        operation: OperationId,
        /// The number that the operation has set.
        replicas: u32,
    },
    /// Waits until a merge has moved the replicas to match new zones.
    MergeZones {
        /// The operation that holds the ring's lock.
        operation: OperationId,
        /// The zones that the operation has set.
        zones: MemberZones,
    },
    /// Revokes a slave's earlier certificates after it has lost access to namespaces. This covers every copy
    /// and renewal of them. The slave keeps its identity.
    TakeBack {
        /// The access id that the revoked certificate and its renewals share.
        access: NodeUuid,
        /// The slave to which the certificates were issued.
        slave: SlaveId,
        /// The namespaces that the certificates allowed and that the slave may no longer access.
        namespaces: Vec<Namespace>,
        /// The id of the operation that revokes them.
        by: String,
    },
    /// Permanently revokes the identity of a slave.
    RevokeSlave {
        /// The identity to revoke.
        uuid: NodeUuid,
        /// The slave's id, shown to other operators.
        id: SlaveId,
        /// The operator who revokes it, shown to other operators.
        by: String,
    },
    /// Registers a token with which slaves can enrol.
    IssueToken {
        /// The token, without its secret.
        token: NewToken,
    },
    /// Revokes a token, so that no further slave can enrol with it.
    RevokeToken {
        /// The token to revoke.
        id: TokenId,
        /// The operator who revokes it, shown to other operators.
        by: String,
    },
    /// Writes a backup of a consistent snapshot of all records. When repeated, it continues where it was
    /// interrupted.
    BackUp {
        /// The cluster to back up.
        cluster: ClusterName,
        /// The backup's name.
        name: String,
        /// The operator's description of the backup.
        description: String,
        /// The backup's directory on the operator's machine, or its location in a bucket.
        directory: String,
        /// The operation id, which is recorded in the backup's manifest.
        operation: String,
        /// The public keys of the recipients. If the list is empty, the backup is not encrypted.
        #[serde(default)]
        encrypt_to: Vec<String>,
        /// For an incremental backup, the name of its parent in the same location. Data that has not changed
        /// since the parent is not written again.
        #[serde(default)]
        parent: Option<String>,
        /// The file with the key for the block digests. The next incremental backup uses these digests to
        /// recognise unchanged data.
        #[serde(default)]
        blocks_key: Option<String>,
    },
    /// Stores the records of a backup in an empty cluster, then verifies their count. Repeating it results in
    /// the same records.
    Restore(Restoration),
    /// Reads the data of stopped servers into a backup. When repeated, it continues where it was interrupted.
    Salvage {
        /// The cluster that is being recovered.
        cluster: ClusterName,
        /// The cluster's id before the recovery.
        cluster_id: ClusterId,
        /// The backup's name.
        name: String,
        /// The description to record in the backup's manifest.
        description: String,
        /// The directory in which the backup is written.
        directory: String,
        /// The operation id, which is recorded in the backup's manifest.
        operation: String,
        /// The parts to read and their servers. Every slot occurs at most once.
        sources: Vec<SalvageSource>,
        /// Descriptions of the data that may be missing, for the backup's manifest.
        missing: Vec<String>,
        /// The backup that replaces some of the sources, or has slots that they lack.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        newer: Option<Box<super::NewerSlots>>,
    },
    /// Like `Salvage`, but encrypts the backup. It is an action of its own, so that a shell of an earlier
    /// release cannot resume it without encryption.
    SalvageEncrypted {
        /// The `Salvage` action.
        salvage: Box<ClusterAction>,
        /// The public keys of the recipients.
        encrypt_to: Vec<String>,
        /// Whether a `RestoreSalvaged` step follows, for which the shell adds a temporary key.
        is_restored: bool,
    },
    /// Restores the backup that the `Salvage` step of this operation wrote, then verifies the record count.
    RestoreSalvaged {
        /// The directory of the backup.
        directory: String,
        /// The id of the operation that must have written the backup.
        operation: String,
    },
    /// Writes a test key into every tablet, reads it back and deletes it. Large rings are sampled.
    Canary,
    /// Waits until no merge runs, all replicas are complete and enough failures are tolerated.
    WaitHealthy {
        /// The number of server failures that the cluster must tolerate.
        failures: u32,
    },
    /// Writes a backup that undoes a `RestoreLive` step. Once it is complete, repeating the step keeps it.
    SaveReplaced {
        /// The records that will be restored.
        records: LiveRestoration,
        /// The cluster that will change.
        cluster: ClusterName,
        /// The name of the new backup.
        name: String,
        /// Its directory.
        directory: String,
        /// The public keys of its recipients.
        encrypt_to: Vec<String>,
    },
    /// Stores records of a backup in a cluster that is in use. Repeating it stores them again.
    RestoreLive(LiveRestoration),
    /// Gives this cluster and a primary the tokens with which they reach each other, and makes this cluster
    /// the standby. A cluster that is the standby already keeps its copy.
    BecomeStandby {
        /// This cluster.
        cluster: ClusterName,
        /// The primary.
        primary: ClusterName,
        /// The primary's servers.
        primary_endpoints: Vec<Endpoint>,
        /// The operator, who is recorded as the issuer of the tokens.
        by: String,
    },
    /// Waits until this standby has a complete copy and follows its primary.
    WaitStandby,
    /// Makes this standby the primary.
    Promote {
        /// Whether it does so without the old primary and its last writes.
        is_forced: bool,
    },
    /// Makes this cluster forget its partner and accept writes.
    Unpair {
        /// This cluster.
        cluster: ClusterName,
    },
    /// Orders the servers to move a namespace to its twin.
    StartMove(MovedNamespace),
    /// Waits until the twin serves, and the old copy is removed.
    WaitMove(MovedNamespace),
    /// Ends a move before its switch, and waits until the new copy is removed.
    AbortMove(MovedNamespace),
}

impl Action {
    /// Returns a one-line description of the action, for plans and progress output.
    pub fn words(&self) -> String {
        match self {
            Action::Host(action) => action.describe(),
            Action::Cluster { endpoints, action } => action.describe(endpoints),
        }
    }

    /// Returns the host action, or `None` for a cluster action.
    pub fn on_host(&self) -> Option<&HostAction> {
        match self {
            Action::Host(action) => Some(action),
            Action::Cluster { .. } => None,
        }
    }

    /// Returns the cluster action, or `None` for a host action.
    pub fn on_cluster(&self) -> Option<&ClusterAction> {
        match self {
            Action::Host(_) => None,
            Action::Cluster { action, .. } => Some(action),
        }
    }
}

/// The directory on which a host action works.
enum Directory<'a> {
    Root(&'a str),
    Node(&'a str),
}

impl HostAction {
    fn directory(&self) -> Directory<'_> {
        use HostAction::*;
        match self {
            MakeRoot { root }
            | CloseRoot { root }
            | MakeUser { root, .. }
            | UploadProgram { root, .. }
            | PrunePrograms { root, .. }
            | RemoveRoot { root }
            | RunProgram { root, .. }
            | CheckReboot { root }
            | Reboot { root, .. }
            | RemoveLeftover { root, .. }
            | RotateAuthority { root, .. }
            | MakeAuthority { root, .. } => Directory::Root(root),
            WriteFile { path, .. } => Directory::Node(parent_directory(path)),
            MakeNode { dir, .. }
            | IssueCertificate { dir, .. }
            | BringCertificate { dir, .. }
            | LinkProgram { dir, .. }
            | ReturnProgram { dir, .. }
            | CheckProgram { dir, .. }
            | InitialiseData { dir, .. }
            | CheckConfiguration { dir }
            | ReloadNode { dir }
            | TrustAuthorities { dir }
            | ReloadCertificates { dir }
            | InstallService { dir, .. }
            | StartNode { dir, .. }
            | WaitReady { dir }
            | WaitJoined { dir, .. }
            | MarkRemoved { dir, .. }
            | CheckRoom { dir, .. }
            | MoveNode { dir, .. }
            | ReclaimNode { dir, .. }
            | ReplaceAuthority { dir, .. }
            | FoundCluster { dir }
            | PrepareStop { dir }
            | StopNode { dir, .. }
            | RemoveNode { dir, .. } => Directory::Node(dir),
        }
    }

    /// Returns the host's root directory.
    pub fn root(&self) -> &str {
        match self.directory() {
            Directory::Root(root) => root,
            Directory::Node(dir) => parent_directory(dir),
        }
    }

    /// Returns the node's directory, or `None` for an action on the root directory.
    pub fn node_dir(&self) -> Option<&str> {
        match self.directory() {
            Directory::Root(_) => None,
            Directory::Node(dir) => Some(dir),
        }
    }

    fn describe(&self) -> String {
        use HostAction::*;
        match self {
            MakeRoot { root } => format!("create {root}"),
            CloseRoot { root } => format!("make {root} writable only by its owner"),
            UploadProgram { root, digest, bytes, .. } => {
                format!("upload dkcd {digest} to {root}/bin ({})", dkc_base::units::format_size(*bytes))
            }
            MakeUser { user, .. } => format!("create the system user {user}"),
            MakeNode { dir, owner: Some(owner), .. } => format!("create {dir} for {owner}"),
            MakeNode { dir, owner: None, .. } => format!("create {dir}"),
            WriteFile { path, replaces: Some(_), .. } => format!("replace {path}"),
            WriteFile { path, replaces: None, .. } => format!("write {path}"),
            MakeAuthority { cluster, instead_of: Some(old), .. } => {
                format!(
                    "create another certificate authority of {cluster}, and keep the old one as {cluster}.{old}, on this machine next to the inventory"
                )
            }
            MakeAuthority { cluster, .. } => {
                format!(
                    "create the certificate authority of {cluster}, on this machine next to the inventory"
                )
            }
            RotateAuthority { cluster, step: AuthorityStep::Begin, .. } => {
                format!(
                    "create the next certificate authority of {cluster}, on this machine next to the inventory"
                )
            }
            RotateAuthority { cluster, step: AuthorityStep::Switch, .. } => {
                format!("sign with the next certificate authority of {cluster} from now on")
            }
            RotateAuthority { cluster, step: AuthorityStep::End, .. } => {
                format!("discard the previous certificate authority of {cluster}")
            }
            TrustAuthorities { dir } => format!("write the trust anchors into {dir}/tls"),
            ReloadCertificates { dir } => {
                format!("use the certificates of {} for new connections", last_component(dir))
            }
            IssueCertificate { dir, is_server, .. } => {
                format!("issue a {} certificate into {dir}/tls", if *is_server { "server" } else { "slave" })
            }
            BringCertificate { dir, .. } => format!("write the enrolled key and certificate into {dir}/tls"),
            LinkProgram { dir, digest } => format!("link {dir}/dkcd to {digest}"),
            ReturnProgram { dir, digest } => format!("link {dir}/dkcd to {digest} again"),
            CheckProgram { dir, digest } => {
                format!("check that {digest} can read the configuration and data of {}", last_component(dir))
            }
            PrunePrograms { root, keep } => {
                format!("remove unused programs from {root}/bin (keeps the newest {keep})")
            }
            InitialiseData { dir, .. } => format!("initialise {dir}/data"),
            CheckConfiguration { dir } => format!("check the configuration in {dir}"),
            ReloadNode { dir } => format!("reload the configuration of {}", last_component(dir)),
            InstallService { unit, manager, .. } => format!("install {unit} ({})", manager.words()),
            StartNode { dir, manager } => format!("start {} ({})", last_component(dir), manager.words()),
            WaitReady { dir } => format!("wait until {} is ready", last_component(dir)),
            FoundCluster { dir } => format!("create the ring through {}", last_component(dir)),
            PrepareStop { dir } => format!("transfer leaderships away from {}", last_component(dir)),
            StopNode { dir, manager } => format!("stop {} ({})", last_component(dir), manager.words()),
            RemoveNode { dir, .. } => format!("remove the service and {dir} with all its data"),
            RemoveLeftover { path, .. } => format!("remove {path}"),
            RemoveRoot { root } => format!("remove {root} with its programs"),
            WaitJoined { dir, .. } => format!("wait until {} has joined the ring", last_component(dir)),
            RunProgram { program, .. } => format!("run {}", program.join(" ")),
            ReplaceAuthority { .. } => {
                "create a new certificate authority, on this machine next to the inventory".into()
            }
            ReclaimNode { dir, owner, .. } => {
                format!("give {dir} to {}", owner.as_deref().unwrap_or("the login user"))
            }
            CheckRoom { dir, target } => format!("check that {target} has room for {dir}"),
            MoveNode { dir, from, .. } => format!("move {from} to {dir}"),
            CheckReboot { .. } => "check that the login may reboot the host".into(),
            Reboot { .. } => "reboot the host, and wait until it is back".into(),
            MarkRemoved { dir, .. } => format!("mark {dir} as removed; its data stays"),
        }
    }
}

impl ClusterAction {
    /// Returns whether the action waits for a merge.
    pub(super) fn is_merge(&self) -> bool {
        matches!(
            self,
            ClusterAction::Merge { .. }
                | ClusterAction::MergeReplicas { .. }
                | ClusterAction::MergeZones { .. }
        )
    }

    fn describe(&self, endpoints: &[Endpoint]) -> String {
        let first = endpoints.first().map_or("no server", |endpoint| last_component(&endpoint.dir));
        match self {
            ClusterAction::BeginOperation { .. } => format!("acquire the ring's lock through {first}"),
            ClusterAction::TakeOver { holder, .. } => {
                format!("take the ring's lock from {holder}, unless their shell is active again")
            }
            ClusterAction::EndOperation { .. } => "release the ring's lock".into(),
            ClusterAction::ChangeMembers { about, .. } => about.clone(),
            ClusterAction::TakeBack { slave, namespaces, .. } if namespaces.is_empty() => {
                format!("revoke the earlier certificates of slave {slave}")
            }
            ClusterAction::TakeBack { slave, namespaces, .. } => {
                let names = dkc_cluster::certificate::abbreviated(namespaces.iter().map(Namespace::as_str));
                format!("revoke access to {} for earlier certificates of slave {slave}", names.join(", "))
            }
            ClusterAction::RevokeSlave { id: UNREGISTERED, uuid, .. } => {
                format!("revoke the identity {uuid} at every server")
            }
            ClusterAction::RevokeSlave { id, uuid, .. } => {
                format!("revoke the identity of slave {id} ({uuid}) at every server")
            }
            ClusterAction::IssueToken { token } => format!("issue the token {}", token.id),
            ClusterAction::RevokeToken { id, .. } => format!("revoke the token {id}"),
            ClusterAction::WaitSplit { tablets } => {
                let names: Vec<String> = tablets.iter().map(ToString::to_string).collect();
                match tablets.len() {
                    1 => format!("wait until tablet {} has a leader", names.join("")),
                    _ => format!("wait until tablets {} have leaders", names.join(", ")),
                }
            }
            ClusterAction::RequireTolerance { failures: 0 } => {
                "check that every tablet has its quorum".into()
            }
            ClusterAction::RequireTolerance { failures } => {
                format!("check that {} still tolerated", failures_with_verb(*failures))
            }
            ClusterAction::BackUp { cluster, directory, encrypt_to, parent, .. } => {
                let sealed = if encrypt_to.is_empty() { "" } else { ", encrypted" };
                let since = parent
                    .as_ref()
                    .map(|parent| format!(", as an increment to {parent}"))
                    .unwrap_or_default();
                format!("back up a consistent snapshot of {cluster} to {directory}{sealed}{since}")
            }
            ClusterAction::Restore(Restoration { directory, records, .. }) => {
                format!("store and count the {} of {directory}", counted(*records, "record"))
            }
            ClusterAction::Salvage { cluster, directory, sources, .. } => {
                let dirs: std::collections::BTreeSet<&str> =
                    sources.iter().map(|source| last_component(&source.endpoint.dir)).gather();
                let dirs: Vec<&str> = dirs.into_iter().collect();
                format!(
                    "read what is left of {cluster} in {}, and back it up to {directory}",
                    dirs.join(", ")
                )
            }
            ClusterAction::SalvageEncrypted { salvage, .. } => {
                format!("{}, encrypted", salvage.describe(endpoints))
            }
            ClusterAction::RestoreSalvaged { directory, .. } => {
                format!("store and count the records of {directory}")
            }
            ClusterAction::SaveReplaced { directory, .. } => {
                format!("save the present values in {directory}")
            }
            ClusterAction::RestoreLive(LiveRestoration { from, .. }) => {
                format!("store {} of {}", counted(from.records, "record"), from.directory)
            }
            ClusterAction::BecomeStandby { cluster, primary, .. } => {
                format!("make {cluster} follow {primary}")
            }
            ClusterAction::WaitStandby => "wait until the standby has a complete copy".into(),
            ClusterAction::Promote { is_forced: false } => {
                "fence the primary, apply its last changes and accept writes".into()
            }
            ClusterAction::Promote { is_forced: true } => {
                "accept writes, without waiting for the primary".into()
            }
            ClusterAction::Unpair { cluster } => format!("make {cluster} an independent cluster"),
            ClusterAction::StartMove(MovedNamespace { from, to }) => format!("start to copy {from} to {to}"),
            ClusterAction::WaitMove(MovedNamespace { to, .. }) => format!("wait until {to} serves"),
            ClusterAction::AbortMove(MovedNamespace { from, to }) => {
                format!("stop copying {from}, and remove the copy in {to}")
            }
            ClusterAction::Canary => format!("write and read back a key of every tablet through {first}"),
            ClusterAction::Merge { .. } => "merge: move data to its new replicas".into(),
            ClusterAction::MergeReplicas { .. } => "merge: add or remove replicas".into(),
            ClusterAction::MergeZones { .. } => "merge: move replicas to match the zones".into(),
            ClusterAction::WaitHealthy { failures: 0 } => "wait until every replica is complete".into(),
            ClusterAction::WaitHealthy { failures } => {
                format!(
                    "wait until every replica is complete and {} tolerated",
                    failures_with_verb(*failures)
                )
            }
        }
    }
}

/// Formats a count as `1 failure is` or `2 failures are`.
fn failures_with_verb(count: u32) -> String {
    format!("{} {}", failure_count_text(count as usize), if count == 1 { "is" } else { "are" })
}

/// Returns the last component of a path. For a node's directory, this is the node's name.
fn last_component(dir: &str) -> &str {
    dir.rsplit('/').next().unwrap_or(dir)
}

pub(crate) fn parent_directory(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
