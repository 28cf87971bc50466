//! Treats this machine as a host, with the same scripts and sockets but without SSH. It serves `--local`
//! hosts, the playground and slaves without a host. On a backup node, it stands for any host, and offers only
//! the control streams.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use dkc_base::ids::HostAddress;
use tokio::net::UnixStream;

use super::follow::{OnLine, read_lines};
use super::node_ports::NodePorts;
use super::ssh::{drain, feed};
use super::{HostError, Input, Output, RootAccess, Script};

pub struct LocalHost {
    pub address: HostAddress,
    pub root_access: RootAccess,
    /// With node ports, the shell has no login on the host, and reaches its daemons only through them.
    pub(crate) node_ports: Option<Arc<NodePorts>>,
}

impl LocalHost {
    pub fn new(address: HostAddress) -> Self {
        LocalHost { address, root_access: RootAccess::default(), node_ports: None }
    }

    fn check_login(&self, what: &'static str) -> Result<(), HostError> {
        if self.node_ports.is_none() {
            return Ok(());
        }
        let source = std::io::Error::other("a backup node cannot log in to hosts");
        Err(HostError::Broken { host: self.address.clone(), what, source })
    }

    pub async fn run(&self, script: Script<'_>) -> Result<Output, HostError> {
        let (what, limit) = (script.what, script.limit);
        self.check_login(what)?;
        match tokio::time::timeout(limit, run_in_process_group(script)).await {
            Ok(result) => {
                result.map_err(|source| HostError::Broken { host: self.address.clone(), what, source })
            }
            Err(_) => Err(HostError::TooSlow { host: self.address.clone(), what, limit_s: limit.as_secs() }),
        }
    }

    pub async fn follow(&self, script: Script<'_>, on_line: OnLine<'_>) -> Result<i32, HostError> {
        let what = script.what;
        self.check_login(what)?;
        let following = async {
            let mut command = tokio::process::Command::new("sh");
            command.args(["-c", script.text, "dkc"]).args(script.arguments).process_group(0);
            let mut child =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
            // Keep the input open, because the script ends when it closes.
            let _input = child.stdin.take();
            read_lines(child.stdout.take(), on_line).await?;
            Ok(child.wait().await?.code().unwrap_or(-1))
        };
        following.await.map_err(|source| HostError::Broken { host: self.address.clone(), what, source })
    }

    /// Connects to the control socket of the daemon in `dir`.
    pub(crate) async fn control_stream(&self, dir: &str) -> std::io::Result<UnixStream> {
        if let Some(ports) = &self.node_ports {
            return Box::pin(ports.control_stream(dir)).await;
        }
        let socket = PathBuf::from(dir).join(dkc_cluster::config::paths::CONTROL_SOCKET);
        UnixStream::connect(dkc_platform::unix_socket::ShortPath::of(&socket)?.path()).await
    }
}

const KERNEL_IDENTITY: &str = include_str!("scripts/kernel_identity.sh");
/// The process namespace outside all containers. Linux gives it a fixed number.
const INITIAL_NAMESPACE: &str = "pid:[4026531836]";

impl super::Host {
    /// Returns whether dkc runs on this host, even if it reaches the host over SSH. The machine id cannot
    /// decide this, because clones share it.
    pub(crate) async fn is_this_machine(&self) -> Result<bool, HostError> {
        let script = || Script::new("identifying the machine", KERNEL_IDENTITY, &[], super::STEP_LIMIT);
        let own = LocalHost::new(self.address().clone()).run(script()).await?;
        Ok(runs_on(&own.text(), &self.must(script()).await?.text()))
    }
}

/// Compares two outputs of [`KERNEL_IDENTITY`]. Containers share their kernel, and count as separate
/// machines if they have separate networks. But they all depend on the machine around them.
fn runs_on(own: &str, host: &str) -> bool {
    match (&Vec::from_iter(own.lines())[..], &Vec::from_iter(host.lines())[..]) {
        (&[own_boot, own_network, _], &[boot, network, processes]) => {
            !boot.is_empty() && boot == own_boot && (network == own_network || processes == INITIAL_NAMESPACE)
        }
        _ => false,
    }
}

/// Runs the script in its own process group, so that Ctrl-C reaches only dkc and does not interrupt a step.
async fn run_in_process_group(script: Script<'_>) -> std::io::Result<Output> {
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", script.text, "dkc"]).args(script.arguments).kill_on_drop(true).process_group(0);
    let has_input = !matches!(script.input, Input::Nothing);
    command.stdin(if has_input { Stdio::piped() } else { Stdio::null() });
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (sent, stdout, stderr) = tokio::join!(feed(stdin, script.input), drain(stdout), drain(stderr));
    let status = child.wait().await?.code().unwrap_or(-1);
    if status == 0 {
        sent?;
    }
    Ok(Output { status, stdout, stderr })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::fleet::Host;

    #[tokio::test]
    async fn this_machine_is_recognised_by_its_kernel_and_namespaces() {
        let host = Host::Local(LocalHost::new("h1".parse().unwrap()).into());
        assert!(host.is_this_machine().await.unwrap());
        let (machine, container) = (format!("a\nnet:[1]\n{INITIAL_NAMESPACE}\n"), "a\nnet:[2]\npid:[2]\n");
        assert!(runs_on(container, &machine));
        assert!(!runs_on(&machine, container));
        assert!(!runs_on(&machine, &machine.replace('a', "b")), "a clone has another boot id");
        assert!(!runs_on("\n\n\n", "\n\n\n"));
    }
}
