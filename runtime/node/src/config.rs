//! Reads `node.yaml`, holds the configuration in use, and reloads it while the node runs.
//!
//! *Invariant:* a reload applies completely or not at all. A setting that needs a restart never changes while
//! the node runs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkc_cluster::config::{BadConfig, ConfigChange, NodeConfig, Parameters, paths};
use dkc_cluster::control::ControlReply;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::logging;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: {source}; is this a node's directory?", path.display())]
    NoConfig { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Bad(#[from] BadConfig),
    #[error(
        "this release cannot hold the formats of {0}; remove hold_formats, which ends the rollback to {0}"
    )]
    OldHold(&'static str),
}

/// Reads and checks the configuration of the node in `directory`.
pub fn read(directory: &Path) -> Result<NodeConfig, ConfigError> {
    let path = directory.join(paths::CONFIG);
    let text = std::fs::read_to_string(&path)
        .map_err(|source| ConfigError::NoConfig { path: path.clone(), source })?;
    let config = NodeConfig::parse(&text, &path.display().to_string())?;
    check_hold(&config.parameters)?;
    Ok(config)
}

/// Refuses a hold that this program would break with its first log entry.
pub fn check_hold(parameters: &Parameters) -> Result<(), ConfigError> {
    let broken = parameters.format_hold().filter(|hold| !hold.is_possible());
    broken.map_or(Ok(()), |hold| Err(ConfigError::OldHold(hold.release())))
}

/// The configuration in use, shared by all parts of the node.
#[derive(Clone)]
pub struct ActiveConfig(Arc<Inner>);

struct Inner {
    directory: PathBuf,
    config: watch::Sender<Arc<NodeConfig>>,
    /// Serialises reloads, so that an older version of the file cannot replace a newer one.
    reloading: Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{} differ from what is in use and need a restart; nothing was changed", .0.join(", "))]
    RestartNeeded(Vec<&'static str>),
    #[error("invalid log_level '{0}'; nothing was changed")]
    LogLevel(String),
    /// A component of the node rejected the new configuration.
    #[error("{0}; nothing was changed")]
    Refused(String),
    #[error("the node is stopping")]
    Stopping,
}

impl ActiveConfig {
    /// Starts with `config`. A reload reads the file in `directory`.
    pub fn new(directory: &Path, mut config: NodeConfig) -> ActiveConfig {
        // This retired parameter has no effect. Ignore it, so that changing it does not require a restart.
        config.parameters.retired_cache_bytes = None;
        ActiveConfig(Arc::new(Inner {
            directory: directory.to_owned(),
            config: watch::Sender::new(Arc::new(config)),
            reloading: Mutex::default(),
        }))
    }

    pub fn config(&self) -> Arc<NodeConfig> {
        self.0.config.borrow().clone()
    }

    /// Returns a receiver that is notified after each successful reload.
    pub fn subscribe(&self) -> watch::Receiver<Arc<NodeConfig>> {
        self.0.config.subscribe()
    }

    /// Returns the configuration in use as YAML, for the status report.
    pub fn text(&self) -> Option<String> {
        Some(self.config().to_yaml())
    }

    /// Reads the file again without applying it. Fails if a changed setting needs a restart.
    pub async fn read_again(&self) -> Result<Reload<'_>, ReloadError> {
        let guard = self.0.reloading.lock().await;
        let directory = self.0.directory.clone();
        // Reading a file may block on a slow disk.
        let read = dkc_platform::task::spawn_blocking(move || read(&directory)).await;
        let mut wanted = read.map_err(|_| ReloadError::Stopping)??;
        wanted.parameters.retired_cache_bytes = None;
        let change = self.config().change_to(&wanted);
        if !change.restart_needed.is_empty() {
            return Err(ReloadError::RestartNeeded(change.restart_needed));
        }
        Ok(Reload { in_use: self, wanted: Arc::new(wanted), change, _guard: guard })
    }
}

/// A new configuration that was validated and can be applied. No other reload starts while this value exists.
pub struct Reload<'a> {
    in_use: &'a ActiveConfig,
    pub wanted: Arc<NodeConfig>,
    pub change: ConfigChange,
    _guard: MutexGuard<'a, ()>,
}

impl Reload<'_> {
    /// Makes the new configuration the one in use. `apply` must update the components that keep their own
    /// copies of parameters, and cannot fail. If `log_level` is invalid, this returns an error and changes
    /// nothing.
    pub fn take_over<T>(&self, apply: impl FnOnce(&NodeConfig) -> T) -> Result<T, ReloadError> {
        let Parameters { log_level, log_format, .. } = &self.wanted.parameters;
        // The log level is the only value that can still be invalid, so it is applied first.
        logging::set_level(log_level).map_err(|_| ReloadError::LogLevel(log_level.clone()))?;
        logging::set_format(*log_format);
        let applied = apply(&self.wanted);
        self.in_use.0.config.send_replace(self.wanted.clone());
        tracing::info!(changed = self.change.dynamic.join(", "), "configuration reloaded");
        Ok(applied)
    }
}

/// Builds the control reply to a reload, which lists the changed settings.
pub fn reloaded(outcome: Result<ConfigChange, ReloadError>) -> ControlReply {
    match outcome {
        Ok(change) => {
            ControlReply::Reloaded { changed: change.dynamic.into_iter().map(str::to_owned).collect() }
        }
        Err(error) => ControlReply::refusal(format!("not reloaded: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
version: 1
cluster: c0
cluster_id: 11111111-1111-4111-8111-111111111111
node_uuid: 33333333-3333-4333-8333-333333333331
role:
  slave:
    id: 0
    pairs: []
servers:
- {number: 1, node_id: 1, node_uuid: 22222222-2222-4222-8222-222222222221, address: 10.77.0.11:8020}
parameters:
  heartbeat_ms: 75
  merge_incoming_max: 2
";

    #[tokio::test]
    async fn a_reload_applies_all_changes_or_none() {
        let folder = tempfile::tempdir().expect("a folder");
        let config = NodeConfig::parse(CONFIG, "node.yaml").expect("a good one");
        let in_use = ActiveConfig::new(folder.path(), config.clone());
        let applied = std::cell::RefCell::new(Vec::new());
        let reload = async || {
            let reload = in_use.read_again().await?;
            reload.take_over(|config| applied.borrow_mut().push(config.parameters.merge_incoming_max))?;
            Ok::<_, ReloadError>(reload.change.dynamic)
        };
        let check = async |text: &str, want: Result<&[&str], &str>| {
            std::fs::write(folder.path().join(paths::CONFIG), text).expect("room for a file");
            match (reload().await, want) {
                (Ok(changed), Ok(want)) => assert_eq!(changed, want),
                (Err(error), Err(want)) => assert!(error.to_string().contains(want), "{error}"),
                (actual, want) => panic!("{actual:?}, not {want:?}"),
            }
        };
        check(CONFIG, Ok(&[])).await;
        check(&format!("{CONFIG}  hold_formats: 0.4.0\n"), Err("cannot hold the formats of 0.4.0")).await;
        check(&format!("{CONFIG}  hold_formats: 0.5.0\n"), Ok(&["hold_formats"])).await;
        assert!(in_use.config().parameters.format_hold().is_some());
        assert!(in_use.text().expect("a text").contains("hold_formats"));
        check(CONFIG, Ok(&["hold_formats"])).await;
        check(&format!("{CONFIG}  cache_bytes: 16777216\n"), Ok(&[])).await;
        let more = CONFIG.replace("merge_incoming_max: 2", "merge_incoming_max: 5");
        check(&more, Ok(&["merge_incoming_max"])).await;
        check(
            &more.replace("_max: 5", "_max: 999"),
            Err("node.yaml:13:3: merge_incoming_max is a number from 1"),
        )
        .await;
        let both = format!("{CONFIG}  value_max_bytes: 2MiB\n");
        check(
            &both,
            Err("value_max_bytes differ from what is in use and need a restart; nothing was changed"),
        )
        .await;
        check(&format!("{more}  log_level: 'info,=,'\n"), Err("invalid log_level 'info,=,'")).await;
        check("version: 1", Err("missing field")).await;
        std::fs::remove_file(folder.path().join(paths::CONFIG)).expect("it was there");
        assert!(reload().await.is_err(), "no file");
        assert_eq!(in_use.config().parameters.merge_incoming_max, 5, "the last good one stays");
        assert_eq!(applied.into_inner(), [2, 2, 2, 2, 5], "what is refused reaches nobody");
    }
}
