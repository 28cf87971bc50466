//! Reads the node's files, and holds the state that the loops of the service share.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterId, ClusterName, SlaveId};
use dkc_base::saved_text;
use dkc_cluster::backup_node::{
    INPUT_FILES, REPORT_FILE, SECRETS_FILE, SETTINGS_FILE, STATE_DIR, Secrets, Settings, inputs_digest,
};
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_platform::durable_file;

use super::state::State;
use crate::commands::backup::node::LEDGER_FILE;
use crate::commands::backup::node::place::PROXY_VARIABLE;
use crate::ui::Ui;

const STATE_MODE: u32 = 0o600;

pub(crate) struct Node {
    pub dir: PathBuf,
    pub cluster: ClusterName,
    pub cluster_id: ClusterId,
    pub id: SlaveId,
    pub settings: Settings,
    pub secrets: Secrets,
    pub ui: Ui,
    pub is_stopping: Cell<bool>,
    pub running_commands: Cell<u32>,
    state: RefCell<State>,
    has_save_failed: Cell<bool>,
}

/// A missing file counts as empty.
fn read(dir: &Path, file: &str) -> io::Result<String> {
    let bytes = durable_file::if_exists(std::fs::read(dir.join(file)));
    let bytes = bytes.map_err(|error| io::Error::other(format!("cannot read {file}: {error}")))?;
    Ok(saved_text::decode_lossy(&bytes.unwrap_or_default()))
}

impl Node {
    pub(crate) fn load(dir: PathBuf, ui: Ui) -> io::Result<Node> {
        let text = read(&dir, paths::CONFIG)?;
        let file = NodeConfig::parse(&text, paths::CONFIG);
        let config = file.map_err(|error| io::Error::other(error.to_string()))?;
        let Role::Slave(role) = config.role else { return Err(io::Error::other("this node is no slave")) };
        let [settings, secrets, mark] = INPUT_FILES.map(|file| read(&dir, file));
        let inputs = [settings?, secrets?, mark?];
        let settings: Settings = serde_yaml::from_str(&inputs[0])
            .map_err(|error| io::Error::other(format!("{SETTINGS_FILE} is invalid: {error}")))?;
        // The parser's error may quote a secret.
        let secrets: Secrets = serde_yaml::from_str::<Option<Secrets>>(&inputs[1])
            .map_err(|_| io::Error::other(format!("{SECRETS_FILE} is invalid")))?
            .unwrap_or_default();
        // Without its state, the service begins with a full backup.
        let saved: serde_json::Value =
            serde_json::from_str(&read(&dir, REPORT_FILE).unwrap_or_default()).unwrap_or_default();
        // An old report has no `findings`. The program that wrote it has run since the last audit, and has
        // pruned without telling the ledger.
        if saved.is_object() && saved.get("findings").is_none() {
            durable_file::if_exists(std::fs::remove_file(dir.join(LEDGER_FILE)))?;
        }
        let saved: State = serde_json::from_value(saved).unwrap_or_default();
        let mut state = saved.resumed(config.cluster_id, &settings, &secrets, inputs_digest(&inputs));
        // The slave writes the time into this file when an operator makes the node start over.
        state.losses.accepted_ms = inputs[2].trim().parse().unwrap_or(0);
        state.publish();
        let node = Node {
            dir,
            cluster: config.cluster,
            cluster_id: config.cluster_id,
            id: role.id,
            settings,
            secrets,
            ui,
            is_stopping: Cell::new(false),
            running_commands: Cell::new(0),
            state: RefCell::new(state),
            has_save_failed: Cell::new(false),
        };
        node.save();
        Ok(node)
    }

    /// Returns a path in the service's own directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(STATE_DIR).join(name)
    }

    pub(crate) fn proxy(&self) -> Option<&str> {
        self.secrets.environment.get(PROXY_VARIABLE).map(String::as_str)
    }

    pub(crate) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Changes the state, and saves it.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let before = self.state();
        let result = change(&mut self.state.borrow_mut());
        self.state.borrow_mut().publish();
        if self.has_save_failed.get() || *self.state.borrow() != before {
            self.save();
        }
        result
    }

    /// A failure is only logged, because the node must still post its problems when its disk is full.
    fn save(&self) {
        let bytes = serde_json::to_vec(&*self.state.borrow()).expect("the state is plain data");
        let saved = durable_file::replace(&self.dir.join(REPORT_FILE), &bytes, STATE_MODE);
        if !self.has_save_failed.replace(saved.is_err())
            && let Err(error) = saved
        {
            self.ui.warn(&format!("cannot write {REPORT_FILE}: {error}"));
        }
    }
}
