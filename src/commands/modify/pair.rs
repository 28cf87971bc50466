//! `modify pair` changes the settings of one of a slave's listeners.

use dkc_base::ids::{Namespace, NodeAddress, SlaveId};
use dkc_cluster::config::{Emulation, Protocol, UpstreamWrites};
use dkc_inventory::edit::{self, ModifyPair, OldPassword};

use super::field_change;
use crate::commands::register::{
    CertificateArgs, NewPassword, ReadPolicyArgs, UpstreamAccessArgs, edit_pair, protocol, upstream,
    upstream_writes,
};
use crate::errors::CommandError;
use crate::execution::session::Session;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  modify pair --id 0 --new-listen 127.0.0.1:11212\n  modify pair --id 0 --password\n  modify pair --id 0 --password --keep-old-password\n  modify pair --id 0 --reset old-password\n  modify pair --id 0 --upstream 10.0.0.9:11211\n  modify pair --id 0 --upstream-writes both\n  modify pair --id 0 --reset upstream\n  modify pair --id 0 --read leader --cache-bytes 0"
)]
pub struct Args {
    /// Slave id
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: SlaveId,
    /// The pair to change, by its listen address (default: the only one)
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// New listen address
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub new_listen: Option<String>,
    /// Group whose members may connect to the Unix socket
    #[arg(long, value_name = "GROUP")]
    pub socket_group: Option<String>,
    /// Make a new password and print it once; the old one works until the next deploy
    #[arg(long)]
    pub password: bool,
    /// With --password, keep accepting the old password until --reset old-password, so that no connection is
    /// closed
    #[arg(long, requires = "password", conflicts_with = "reset")]
    pub keep_old_password: bool,
    /// With --namespace, serve its keys without a password, although all its other pairs have one
    #[arg(long, requires = "namespace", conflicts_with = "password")]
    pub no_password: bool,
    /// Protocol for applications
    #[arg(long, value_name = "PROTOCOL", value_parser = protocol())]
    pub protocol: Option<Protocol>,
    /// Namespace for applications
    #[arg(long, value_name = "NS")]
    pub namespace: Option<Namespace>,
    /// Answer the clients of Redis Cluster (cluster), or of a Sentinel with a master of this name
    /// (sentinel:NAME)
    #[arg(long, value_name = "KIND")]
    pub emulate: Option<Emulation>,
    /// Keep MSET, MGET, DEL and similar commands atomic across slots on a pair with a cache. It needs --read
    /// leader
    #[arg(long)]
    pub atomic: bool,
    /// An existing memcached or Redis to move away from
    #[arg(long, value_name = "HOST:PORT", value_parser = upstream)]
    pub upstream: Option<NodeAddress>,
    /// Where writes go while there is an upstream
    #[arg(long, value_name = "WHERE", value_parser = upstream_writes())]
    pub upstream_writes: Option<UpstreamWrites>,
    #[command(flatten)]
    pub certificate: CertificateArgs,
    #[command(flatten)]
    pub access: UpstreamAccessArgs,
    #[command(flatten)]
    pub near: ReadPolicyArgs,
    /// Reset a field to its default; repeatable
    #[arg(long, value_name = "FIELD")]
    pub reset: Vec<Field>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Field {
    /// No upstream any more; the keys that only it has are no longer served
    Upstream,
    /// No password and no TLS: the pair listens on loopback
    Password,
    /// Only the current password is accepted: a rotation is over
    OldPassword,
    /// The pair reports a standalone Redis
    Emulate,
    /// MSET, MGET and DEL work key by key across slots
    Atomic,
    /// Only the slave's user may connect to the Unix socket
    SocketGroup,
    /// The pair presents the slave's certificate
    Certificate,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let password = NewPassword::generate_if(args.password)?;
    let request = ModifyPair {
        id: args.id,
        listen: args.listen,
        new_listen: args.new_listen,
        protocol: args.protocol,
        namespace: args.namespace,
        upstream: field_change(args.upstream, args.reset.contains(&Field::Upstream)),
        upstream_writes: args.upstream_writes,
        upstream_access: args.access.into(),
        staleness_max_ms: args.near.staleness_max_ms(),
        cache: args.near.cache(),
        password: field_change(
            password.as_ref().map(NewPassword::hash),
            args.reset.contains(&Field::Password),
        ),
        may_be_open: args.no_password,
        old_password: match (args.keep_old_password, args.reset.contains(&Field::OldPassword)) {
            (true, _) => OldPassword::Keep,
            (false, true) => OldPassword::Drop,
            (false, false) => OldPassword::Unchanged,
        },
        emulate: field_change(args.emulate, args.reset.contains(&Field::Emulate)),
        is_atomic: (args.atomic || args.reset.contains(&Field::Atomic)).then_some(args.atomic),
        socket_group: field_change(args.socket_group, args.reset.contains(&Field::SocketGroup)),
        certificate: field_change(args.certificate.files(), args.reset.contains(&Field::Certificate)),
    };
    edit_pair(session, password, |inventory| edit::modify_pair(inventory, &request))
}
