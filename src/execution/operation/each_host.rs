//! Runs the same task on every selected host, for the commands that have no plan: `exec`, `push` and `pull`.

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;
use futures::StreamExt;

use super::pin_learned;
use crate::errors::{Code, CommandError, Exit};
use crate::execution::session::Session;
use crate::hosts::fleet::{Host, HostError};
use crate::hosts::observe::{self, WIDTH};
use crate::words::target::SelectorMatches;

/// The results of the hosts that succeeded, and the error messages of the others.
pub(crate) struct HostResults<T> {
    pub said: Vec<(HostAddress, T)>,
    pub failures: Vec<String>,
    is_unreachable: bool,
    hosts: usize,
}

impl<T> HostResults<T> {
    /// Returns an error that lists every failure, or `Ok` if all hosts succeeded.
    pub(crate) fn ended(self, verb: &str, code: &'static Code) -> Result<(), CommandError> {
        if self.failures.is_empty() {
            return Ok(());
        }
        let message = format!("{verb} failed on {} of {} hosts", self.failures.len(), self.hosts);
        let error = CommandError::new(code, message).causes(self.failures);
        Err(if self.is_unreachable { error.exit(Exit::Unreachable) } else { error })
    }
}

/// Runs `act` on the selected hosts, several at a time, and pins any newly accepted host keys.
pub(crate) async fn on_each_host<T>(
    session: &Session,
    inventory: &Inventory,
    selectors: &[String],
    act: impl AsyncFn(Host) -> Result<T, HostError>,
) -> Result<HostResults<T>, CommandError> {
    let hosts = SelectorMatches::parse(session.resolver(inventory), selectors, None)?.all_hosts(inventory);
    let selected = || inventory.hosts.iter().filter(|(address, _)| hosts.contains(*address));
    session.fleet.expect(selected());
    session.fleet.meet(selected()).await;
    let act = &act;
    let queries = hosts.iter().map(|address| async move {
        let host = observe::open(&session.fleet, inventory, address).await?;
        act(host).await
    });
    let answers = futures::stream::iter(queries).buffered(WIDTH).collect::<Vec<_>>().await;
    pin_learned(session)?;
    let mut all =
        HostResults { said: Vec::new(), failures: Vec::new(), is_unreachable: false, hosts: hosts.len() };
    for (host, answer) in hosts.iter().zip(answers) {
        match answer {
            Ok(answer) => all.said.push((host.clone(), answer)),
            Err(error) => {
                all.is_unreachable |= matches!(error, HostError::Silent { .. });
                all.failures.push(format!("{host}: {error}"));
            }
        }
    }
    Ok(all)
}
