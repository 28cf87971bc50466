//! Handles the first contact with several hosts. It fetches their keys before any login, and asks the
//! operator once about all of them.
//!
//! *Invariant:* a key is accepted here only if the operator has seen its fingerprint, or ssh trusts it.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::model;
use dkc_platform::concurrent::join_limited;

use super::login::{KeyVerdict, Login};
use super::{Fleet, Host, master};

/// Number of hosts whose keys are fetched concurrently.
const CONCURRENT_HOSTS_MAX: usize = 16;
/// Minimum number of new keys for a combined question. A single key is confirmed when its host is opened.
const COMBINED_QUESTION_KEYS_MIN: usize = 2;

impl Fleet {
    /// Returns the connection to a host if the first contact has been made. It never logs in.
    pub(crate) async fn connected(&self, address: &HostAddress) -> Option<Host> {
        let slot = self.hosts.lock().get(address)?.clone();
        let (host, _) = slot.lock().await.clone()?;
        host.is_alive().await.then_some(host)
    }

    /// Accepts the host's key if the operator's `known_hosts` has it. Returns `Some(false)` if that file has
    /// only other keys for the host.
    pub(crate) async fn adopt_key_from_ssh(&self, address: &HostAddress, host: &model::Host) -> Option<bool> {
        if host.accept_new || !host.host_key.is_empty() || self.prompts.has_accepted(address) {
            return None;
        }
        let login = |host| Login::host_key_only(address.clone(), host, self.prompts.clone());
        let known = master::configuration(&login(host), host.port).await.known_keys(false).await;
        let pinned = model::Host { host_key: Some(known).filter(|keys| !keys.is_empty())?, ..host.clone() };
        let login = login(&pinned);
        master::look_at_key(self.new_connection_files().ok()?, login.clone(), host.port).await.ok()?;
        Some(login.matched_pin().inspect(|key| self.prompts.accept_key(address, key)).is_some())
    }

    pub(crate) fn accepted_key(&self, address: &HostAddress) -> Option<String> {
        self.prompts.accepted_key(address)
    }

    /// Closes the connection to a new host, and keeps its key and its password for its final address.
    pub(crate) async fn rename(&self, provisional: &HostAddress, address: &HostAddress) {
        self.disconnect(provisional).await;
        self.disconnect(address).await;
        self.prompts.copy_answers(provisional, address);
    }

    pub(crate) fn is_interactive(&self) -> bool {
        self.prompts.is_interactive()
    }

    /// Asks a question about a login. The default answer is yes.
    pub(crate) async fn confirm(&self, question: String) -> bool {
        self.prompts.ask(question, true).await
    }

    /// Asks about all new keys of these hosts in one question. Declined keys are not asked about again during
    /// this command.
    pub async fn meet(&self, hosts: impl Iterator<Item = (&HostAddress, &model::Host)>) {
        self.prompts.begin_meeting();
        let is_new = |(address, host): &(&HostAddress, &model::Host)| {
            !host.local && !host.accept_new && host.host_key.is_empty() && !self.prompts.has_accepted(address)
        };
        let new: Vec<_> = hosts.filter(is_new).collect();
        if new.len() < COMBINED_QUESTION_KEYS_MIN || !self.prompts.is_interactive() {
            return;
        }
        let probes = new.iter().map(|(address, host)| async move {
            let login = Login::host_key_only((*address).clone(), host, self.prompts.clone());
            if master::has_known_authority(&login, host.port).await {
                return None;
            }
            match self.shown_key(address, host).await {
                Ok(KeyVerdict::Unknown(fingerprint)) => Some(((*address).clone(), fingerprint)),
                // Skip a host that presents no key. Opening it later reports the error.
                _ => None,
            }
        });
        let shown = join_limited(CONCURRENT_HOSTS_MAX, probes).await;
        let shown: BTreeMap<HostAddress, String> = shown.into_iter().flatten().gather();
        if shown.len() >= COMBINED_QUESTION_KEYS_MIN {
            self.prompts.ask_about_keys(&shown).await;
        }
    }
}
