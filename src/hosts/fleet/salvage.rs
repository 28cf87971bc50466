//! Starts and connects to `dkcd salvage`, the process on a host that reads the data directory of a stopped
//! server.

use std::time::Duration;

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::salvage::SalvagedServer;

use super::{ControlClient, Host, HostError, Script, no_daemon};

/// Timeout for starting the process. Before it answers, it replays the log as a server would on startup.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(120);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A script that starts the process in the background for directory $1, and returns once the process answers.
const BEGIN: &str = r#"exec "$1/dkcd" salvage --dir "$1""#;

/// A connection to the salvage process of a stopped server, and the description of the data that it found.
pub struct Salvager {
    pub client: ControlClient,
    pub found: SalvagedServer,
}

impl Host {
    /// Connects to the salvage process for `dir`, starting it if necessary. A process that an interrupted
    /// command left running is reused.
    pub async fn salvager(&self, dir: &str) -> Result<Salvager, HostError> {
        if let Ok(salvager) = self.remote_salvager(dir).await {
            return Ok(salvager);
        }
        let arguments = [dir];
        let action = "read the stopped server";
        let script = Script::new(action, BEGIN, &arguments, BEGIN_TIMEOUT);
        let output = self.run_as_owner(dir, script).await?;
        if output.status != 0 {
            return Err(self.script_error(action, output.status, &output.stderr));
        }
        self.remote_salvager(dir).await
    }

    async fn remote_salvager(&self, dir: &str) -> Result<Salvager, HostError> {
        let mut client = self.control(dir).await?;
        match client.ask(&ControlRequest::Salvage, ANSWER_TIMEOUT).await? {
            ControlReply::Salvaged(found) => Ok(Salvager { client, found: *found }),
            ControlReply::Error { message, .. } => Err(no_daemon(self.address(), dir, &message)),
            _ => Err(no_daemon(self.address(), dir, "unexpected reply")),
        }
    }
}

impl Salvager {
    /// Asks the process to exit. Errors are ignored, because the process also exits when it has been idle.
    pub async fn end(mut self) {
        let _ = self.client.ask(&ControlRequest::EndSalvage, ANSWER_TIMEOUT).await;
    }
}
