//! `userdata` prints a script, or a cloud-init document, that turns a bare machine into a slave. The script
//! downloads the cluster's program from a server, verifies it, and runs `join` with it.
//!
//! *Invariant:* the script runs only the program whose SHA-256 it names.
//!
//! *Invariant:* the token is in the script and in one file on the machine, never in arguments or the
//! environment.
//!
//! Other ways to deliver the program were rejected. A mirror would have to be trusted and reachable. Clouds
//! limit user data to between 16 and 64 KiB, so the program cannot be embedded. SSH is not available on such
//! a machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dkc_base::ids::{ClusterName, NodeAddress};
use dkc_base::text::join;
use dkc_cluster::control::{ControlReply, ControlRequest, ProgramView};
use dkc_cluster::token::JoinToken;
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::ObservedState;
use dkc_platform::concurrent::join_all;
use dkcd::join::{JoinError, read_token};

use super::join::PairArguments;
use super::token::{anchors_pem, invalid_reason, observe_cluster, tokens_of};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::observe;
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Shape, Syntax};

const SCRIPT: &str = include_str!("scripts/userdata.sh");
/// The path to which cloud-init writes the script. It is on an in-memory file system.
const CLOUD_PATH: &str = "/run/dkc-join.sh";
/// A server hashes its whole program for its first reply.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);

/// Print a script or cloud-init document that makes a bare machine a slave
///
/// The machine needs curl or openssl, and a way to the cluster's servers; it needs no SSH. The script fetches
/// the program from a server over TLS, verified against the cluster's certificate authority and by its
/// SHA-256, joins with the token, and installs and starts a service. The output contains the token: handle it
/// like a password until the token is used or expires.
#[derive(Debug, clap::Args)]
#[command(
    group(clap::ArgGroup::new("form").args(["shell", "cloud_init"])),
    after_help = "EXAMPLES\n  token issue -n c0 --yes > token\n  userdata -n c0 --token token > user-data\n  userdata -n c0 --token token --shell > join.sh\n  \
                  userdata -n c0 --token token --protocol redis --namespace sessions > user-data"
)]
#[command(add = Syntax::new().main("token", Shape::Any))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// File with the token (- for standard input); never the token itself
    #[arg(long, value_name = "FILE")]
    pub token: PathBuf,
    /// Print a shell script
    #[arg(long)]
    pub shell: bool,
    /// Print a cloud-init document (the default)
    #[arg(long)]
    pub cloud_init: bool,
    /// The machine's architecture, if the servers have several (default: the most common)
    #[arg(long, value_name = "x86_64|aarch64")]
    pub architecture: Option<String>,
    #[command(flatten)]
    pub pair: PairArguments,
}

/// The values that are filled into the script.
struct Script<'a> {
    cluster: &'a ClusterName,
    token: JoinToken,
    authority: String,
    program: ProgramView,
    servers: Vec<NodeAddress>,
    pair: PairArguments,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let token = read_token(&args.token).map_err(|error| refusal(error.to_string()))?;
    let (cluster, inventory, observed) = observe_cluster(session, &args.of, "userdata").await?;
    check_token(&inventory, &observed, &cluster, &token, &args.pair)?;
    let authority = authority_of(session, &inventory, &cluster, &token)?;
    let (program, servers) =
        program_of(session, &inventory, &observed, &cluster, args.architecture.as_deref()).await?;
    let script = Script { cluster: &cluster, token, authority, program, servers, pair: args.pair };
    let text = script.text();
    session.ui.data(&if args.shell { text } else { cloud_init(&text) });
    Ok(())
}

fn refusal(message: String) -> CommandError {
    CommandError::unchanged(&codes::NOT_JOINED, message)
}

/// Fails if no machine could join with this token and these pair options.
fn check_token(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    token: &JoinToken,
    pair: &PairArguments,
) -> Result<(), CommandError> {
    if inventory.clusters.get(cluster).is_some_and(|known| known.id != token.cluster) {
        return Err(refusal(format!(
            "the token belongs to another cluster ({}), not to {cluster}",
            token.cluster
        )));
    }
    let view = tokens_of(inventory, observed, cluster)?;
    let issue = format!("token issue -n {cluster}");
    let Some(known) = view.tokens.iter().find(|known| known.id == token.id) else {
        return Err(refusal(format!("{cluster} does not know the token {}", token.id)).next(issue));
    };
    if let Some(end) = invalid_reason(known) {
        return Err(refusal(format!("the token {} is invalid: {end}", token.id)).next(issue));
    }
    match &pair.namespace {
        Some(wanted) if !known.namespaces.contains(wanted) => {
            let (wanted, allowed) = (wanted.clone(), known.namespaces.clone());
            Err(refusal(JoinError::Namespace { wanted, allowed }.to_string()))
        }
        _ => Ok(()),
    }
}

/// Returns the cluster's trust anchors in PEM. Fails if the token names none of them.
fn authority_of(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
    token: &JoinToken,
) -> Result<String, CommandError> {
    let pem = anchors_pem(session, inventory, cluster)?;
    let fingerprints = dkc_net::tls::fingerprints(pem.as_bytes()).map_err(CommandError::bug)?;
    if fingerprints.iter().any(|fingerprint| token.authorities.contains(fingerprint)) {
        Ok(pem)
    } else {
        Err(refusal("the token names another certificate authority: it was replaced since".into())
            .next(format!("token issue -n {cluster}")))
    }
}

/// Returns the program that most servers run, and the addresses of those servers.
async fn program_of(
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    architecture: Option<&str>,
) -> Result<(ProgramView, Vec<NodeAddress>), CommandError> {
    let queries = inventory
        .servers_of(cluster)
        .into_iter()
        .map(|node| async move { (ask_program(session, inventory, observed, &node).await, node) });
    let mut by_digest: BTreeMap<String, (ProgramView, Vec<NodeAddress>)> = BTreeMap::new();
    let mut causes = Vec::new();
    for (answer, node) in join_all(queries).await {
        match answer {
            Ok(program) => {
                let (_, servers) = by_digest.entry(program.digest.clone()).or_insert((program, Vec::new()));
                servers.extend(address_of(inventory, &node));
            }
            Err(reason) => causes.push(format!("{node}: {reason}")),
        }
    }
    by_digest.retain(|_, (program, _)| architecture.is_none_or(|wanted| wanted == program.architecture));
    by_digest.into_values().max_by_key(|(_, servers)| servers.len()).ok_or_else(|| {
        let architecture_text = architecture.map(|wanted| format!(" on {wanted}")).unwrap_or_default();
        let message = format!("no server of {cluster}{architecture_text} reports its program");
        CommandError::new(&codes::NO_SERVER, message)
            .causes(causes)
            .next(format!("status cluster -n {cluster}"))
    })
}

fn address_of(inventory: &Inventory, node: &NodeName) -> Option<NodeAddress> {
    let NodeName::Server(cluster, number) = node else { return None };
    Some(inventory.server(cluster, *number)?.address.clone())
}

async fn ask_program(
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    node: &NodeName,
) -> Result<ProgramView, String> {
    let address = inventory.host_of(node).ok_or("it has no host")?;
    let facts = observed.facts(&address).ok_or("its host does not answer")?;
    facts.nodes.get(node).and_then(|view| view.status.as_ref()).ok_or("it does not answer")?;
    let reply = async {
        let host = observe::open(&session.fleet, inventory, &address).await?;
        let limit = session.timeout().max(PROGRAM_TIMEOUT);
        host.ask(&node_dir(&facts.root, node), &ControlRequest::Program, limit).await
    };
    match reply.await.map_err(|error| error.to_string())? {
        ControlReply::Program(program) => Ok(program),
        ControlReply::Error { message, .. } => Err(message),
        _ => Err("its reply names no program".into()),
    }
}

impl Script<'_> {
    fn text(&self) -> String {
        let Script { cluster, token, authority, program, servers, pair } = self;
        let path = format!("/dkc/{}/{}", token.id, program.digest);
        let variables = [
            ("architecture", program.architecture.clone()),
            ("digest", program.digest.clone()),
            ("bytes", program.bytes.to_string()),
            ("servers", join(servers.iter(), " ")),
            ("path", path),
            ("words", join_arguments(pair)),
            ("authority", authority.trim().to_owned()),
            ("token", token.encode()),
        ];
        let lines =
            variables.iter().map(|(name, value)| format!("{name}='{}'\n", value.replace('\'', r"'\''")));
        let (_, script) = SCRIPT.split_once('\n').expect("the first line is only for shellcheck");
        format!(
            "#!/bin/sh\n# Makes this machine a slave of the dkc cluster {cluster}. Written by: dkc userdata\n\
             # It contains a token, which is a secret until it is used or expires.\n{}{script}",
            lines.collect::<String>()
        )
    }
}

/// Returns the arguments of `join`, quoted for a shell.
fn join_arguments(pair: &PairArguments) -> String {
    let protocol = pair.protocol.name().to_owned();
    let options = [
        ("--listen", pair.listen.clone()),
        ("--socket-group", pair.socket_group.clone()),
        ("--protocol", Some(protocol)),
        ("--namespace", pair.namespace.as_ref().map(ToString::to_string)),
    ];
    let given = options.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let quoted =
        given.map(|(name, value)| format!("{name} {}", shlex::try_quote(&value).unwrap_or_default()));
    quoted.collect::<Vec<_>>().join(" ")
}

/// Wraps the script in a cloud-init document that writes it to a file and runs it once.
fn cloud_init(script: &str) -> String {
    let indented: String = script
        .lines()
        .map(|line| if line.is_empty() { "\n".into() } else { format!("    {line}\n") })
        .collect();
    format!(
        "#cloud-config\nwrite_files:\n- path: {CLOUD_PATH}\n  owner: root:root\n  permissions: '0700'\n  content: |\n{indented}\
         runcmd:\n- [sh, {CLOUD_PATH}]\n"
    )
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use dkc_cluster::token::{Secret, TokenId};
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use uuid::Uuid;

    use super::*;

    fn pair(listen: Option<&str>) -> PairArguments {
        PairArguments {
            listen: listen.map(str::to_owned),
            socket_group: None,
            protocol: dkc_cluster::config::Protocol::Redis,
            namespace: Some("sessions".parse().unwrap()),
        }
    }

    #[test]
    fn arguments_of_join_are_quoted_for_the_shell() {
        assert_eq!(join_arguments(&pair(None)), "--protocol redis --namespace sessions");
        let quoted = join_arguments(&pair(Some("/run/it's; rm -rf /")));
        let want = ["--listen", "/run/it's; rm -rf /", "--protocol", "redis", "--namespace", "sessions"];
        assert_eq!(shlex::split(&quoted).unwrap(), want);
    }

    /// Runs the script as cloud-init would, for a cluster without servers.
    #[test]
    fn a_script_that_fails_or_is_stopped_leaves_no_token_behind() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("dkc-join.sh");
        let script = |architecture: &str| {
            let token = JoinToken {
                cluster: Uuid::from_u128(1).to_string().parse().unwrap(),
                id: TokenId(Uuid::from_u128(2)),
                secret: Secret([3; 32]),
                authorities: vec![[4; 32]],
                servers: Vec::new(),
            };
            let program = ProgramView { digest: "5".into(), bytes: 1, architecture: architecture.into() };
            let (cluster, authority) = ("c0".parse().unwrap(), "none".into());
            let script = Script {
                cluster: &cluster,
                token,
                authority,
                program,
                servers: Vec::new(),
                pair: pair(None),
            };
            std::fs::write(&path, script.text()).unwrap();
            let mut command = Command::new("sh");
            command.arg(&path).env("TMPDIR", folder.path()).stderr(Stdio::null()).spawn().unwrap()
        };
        let left = || std::fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(script("none").wait().unwrap().code(), Some(1), "another architecture");
        assert_eq!(left(), 0);

        let mut stopped = script(std::env::consts::ARCH);
        let until = Instant::now() + Duration::from_secs(20);
        while left() < 2 && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(left(), 2, "it and its directory");
        kill(Pid::from_raw(stopped.id() as i32), Signal::SIGTERM).unwrap();
        assert_eq!(stopped.wait().unwrap().code(), Some(143));
        assert_eq!(left(), 0);
    }

    #[test]
    fn a_cloud_init_document_holds_the_same_script() {
        let script = "#!/bin/sh\n# a: b\n\ntoken='x'\n";
        let document: serde_yaml::Value = serde_yaml::from_str(&cloud_init(script)).unwrap();
        assert_eq!(document["write_files"][0]["content"].as_str(), Some(script));
        assert_eq!(document["write_files"][0]["permissions"].as_str(), Some("0700"));
        assert_eq!(document["runcmd"][0][1].as_str(), Some(CLOUD_PATH));
    }
}
