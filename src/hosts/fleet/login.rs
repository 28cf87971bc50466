//! Answers ssh's questions about host keys and passwords. [`Login`] holds the state of one login, and
//! [`LoginPrompts`] holds the state that all logins of a session share. [`super::master`] runs ssh.
//!
//! *Invariant:* the operator is asked one question at a time.
//!
//! *Invariant:* each password is tried only once per host.
//!
//! *Invariant:* secrets exist only in this process's memory and on a private socket to ssh.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use zeroize::Zeroizing;

use super::jump::{Hop, SshConfig};

/// The time allowed for a login that has proved slow. It covers the timeouts of DNS and of `pam_systemd`.
pub(super) const SLOW_LOGIN_LIMIT: Duration = Duration::from_secs(60);
/// The start of ssh's prompt for a private key. A host cannot imitate it, because ssh puts `(USER@HOST)`
/// before the host's prompts.
const PASSPHRASE_PROMPT: &str = "Enter passphrase for key ";

/// A password. It is never printed and is overwritten on drop.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Secret(…)")]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn new(text: String) -> Self {
        Secret(Zeroizing::new(text))
    }
    pub fn line(&self) -> Zeroizing<String> {
        Zeroizing::new([self.reveal(), "\n"].concat())
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}
/// Asks the operator at the terminal. Calls block, so they are made on a blocking thread.
pub trait Asker: Send + Sync {
    fn is_terminal(&self) -> bool;
    /// Reads text without echo. Returns `None` on end of file or Ctrl-C.
    fn secret(&self, prompt: &str) -> Option<Secret>;
    fn confirm(&self, question: &str, default: bool) -> bool;
    /// Shows a message that needs no answer. It does not wait for the operator.
    fn tell(&self, _text: &str) {}
}

/// An `Asker` for tests that behaves as if there were no terminal.
#[cfg(test)]
pub struct NoAsker;
#[cfg(test)]
impl Asker for NoAsker {
    fn is_terminal(&self) -> bool {
        false
    }
    fn secret(&self, _: &str) -> Option<Secret> {
        None
    }
    fn confirm(&self, _: &str, _: bool) -> bool {
        false
    }
}

/// The login prompts and answers that all logins of a session share.
pub struct LoginPrompts {
    asker: Arc<dyn Asker>,
    /// Held from the time a question is asked until its answer has been accepted or refused.
    prompt_lock: Arc<tokio::sync::Mutex<()>>,
    known: Mutex<LoginCache>,
}

#[derive(Default)]
struct LoginCache {
    /// The login password that each host has accepted.
    by_host: BTreeMap<HostAddress, Secret>,
    /// Passwords that the operator agreed to reuse on every host with the same user.
    by_user: BTreeMap<String, Secret>,
    /// The first password that sudo accepted for each user.
    of_sudo: BTreeMap<String, Secret>,
    /// The last password of each jump host and the last passphrase of each key, by ssh's prompt.
    by_prompt: BTreeMap<String, Secret>,
    /// Hosts whose login took longer than the usual limits allow.
    slow: BTreeSet<HostAddress>,
    /// Hosts that refused a password. The operator is asked again for these.
    refused: BTreeSet<HostAddress>,
    /// Hosts that the command needs but has not opened yet, with their users.
    expected: BTreeMap<HostAddress, String>,
    /// Host keys that were accepted in this session. They count as pinned.
    accepted_keys: BTreeMap<HostAddress, String>,
    /// Newly accepted host keys, which still have to be pinned in the inventory.
    learned_keys: BTreeMap<HostAddress, String>,
    /// The trusted keys of each jump host, by name. They are either pinned or were accepted in this session.
    jump_pins: BTreeMap<String, Vec<String>>,
    /// Newly accepted keys of jump hosts, which still have to be pinned in the inventory.
    learned_jump_keys: BTreeMap<String, String>,
    declined_jump_keys: BTreeSet<String>,
    /// Hosts whose keys the operator declined in the combined question.
    declined_keys: BTreeSet<HostAddress>,
}

impl LoginPrompts {
    pub fn new(asker: Arc<dyn Asker>) -> Self {
        LoginPrompts { asker, prompt_lock: Arc::default(), known: Mutex::default() }
    }

    pub fn expect(&self, hosts: impl Iterator<Item = (HostAddress, String)>) {
        self.cache().expected.extend(hosts);
    }

    pub(crate) fn take_learned_keys(&self) -> BTreeMap<HostAddress, String> {
        std::mem::take(&mut self.cache().learned_keys)
    }

    /// Adds the pinned keys of jump hosts. Jump hosts that are not in `pins` keep the keys accepted in this
    /// session.
    pub(crate) fn know_jump_hosts(&self, pins: BTreeMap<String, Vec<String>>) {
        self.cache().jump_pins.extend(pins);
    }

    pub(crate) fn take_learned_jump_keys(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.cache().learned_jump_keys)
    }

    fn accept_jump_key(&self, name: &str, fingerprint: &str) {
        let mut known = self.cache();
        known.jump_pins.insert(name.to_owned(), vec![fingerprint.to_owned()]);
        known.learned_jump_keys.insert(name.to_owned(), fingerprint.to_owned());
    }

    /// Compares a jump host's key with its pinned keys. Returns `None` if none is pinned.
    fn jump_verdict_by_pin(&self, name: &str, fingerprint: &str) -> Option<KeyVerdict> {
        let known = self.cache();
        let pins = known.jump_pins.get(name).filter(|pins| !pins.is_empty())?;
        let is_pinned = pins.iter().any(|pin| pin == fingerprint);
        Some(if is_pinned { KeyVerdict::Trusted } else { KeyVerdict::Changed(fingerprint.into()) })
    }

    pub(crate) fn is_interactive(&self) -> bool {
        self.asker.is_terminal()
    }

    /// Returns whether a question is open, or its answer has not been accepted or refused yet.
    pub(crate) fn is_somebody_asked(&self) -> bool {
        self.prompt_lock.try_lock().is_err()
    }

    pub fn has_accepted(&self, address: &HostAddress) -> bool {
        self.cache().accepted_keys.contains_key(address)
    }

    pub(super) fn accepted_key(&self, address: &HostAddress) -> Option<String> {
        self.cache().accepted_keys.get(address).cloned()
    }

    /// Offers an accepted key for pinning again, and returns whether there is one.
    pub(super) fn learn_accepted_key(&self, address: &HostAddress) -> bool {
        self.accepted_key(address).inspect(|key| self.accept_key(address, key)).is_some()
    }

    pub(super) fn copy_answers(&self, from: &HostAddress, to: &HostAddress) {
        let known = &mut *self.cache();
        known.learned_keys.remove(from);
        known.accepted_keys.extend(known.accepted_keys.get(from).cloned().map(|key| (to.clone(), key)));
        known.by_host.extend(known.by_host.get(from).cloned().map(|secret| (to.clone(), secret)));
    }

    /// Forgets which keys were declined, so that a new command asks about them again.
    pub(crate) fn begin_meeting(&self) {
        let mut known = self.cache();
        known.declined_keys.clear();
        known.declined_jump_keys.clear();
    }

    /// Asks the operator one combined question about the keys of several hosts.
    pub(crate) async fn ask_about_keys(&self, shown: &BTreeMap<HostAddress, String>) {
        let _one_at_a_time = self.prompt_lock.lock().await;
        let lines: String =
            shown.iter().map(|(address, fingerprint)| format!("  {address}  {fingerprint}\n")).collect();
        let question = format!(
            "{} hosts present keys that are not pinned yet:\n{lines}Trust all of them from now on?",
            shown.len()
        );
        if self.ask(question, false).await {
            shown.iter().for_each(|(address, fingerprint)| self.accept_key(address, fingerprint));
        } else {
            self.cache().declined_keys.extend(shown.keys().cloned());
        }
    }

    fn has_declined(&self, address: &HostAddress) -> bool {
        self.cache().declined_keys.contains(address)
    }

    pub(super) fn accept_key(&self, address: &HostAddress, fingerprint: &str) {
        let mut known = self.cache();
        known.accepted_keys.insert(address.clone(), fingerprint.into());
        known.learned_keys.insert(address.clone(), fingerprint.into());
    }

    fn cache(&self) -> parking_lot::MutexGuard<'_, LoginCache> {
        self.known.lock()
    }

    fn password_for(&self, user: &str, address: &HostAddress) -> Option<Secret> {
        let known = self.cache();
        if known.refused.contains(address) {
            return None;
        }
        known.by_host.get(address).or_else(|| known.by_user.get(user)).cloned()
    }

    async fn ask_secret(&self, prompt: String) -> Option<Secret> {
        let asker = self.asker.clone();
        tokio::task::spawn_blocking(move || asker.secret(&prompt)).await.ok().flatten()
    }

    pub(super) async fn ask(&self, question: String, default: bool) -> bool {
        let asker = self.asker.clone();
        tokio::task::spawn_blocking(move || asker.confirm(&question, default)).await.unwrap_or(false)
    }
}

/// The verdict on the key that a host presents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyVerdict {
    Trusted,
    /// No key is pinned, and the operator did not accept this one or could not be asked. Holds its
    /// fingerprint.
    Unknown(String),
    /// A different key is pinned. Holds the fingerprint of the presented key.
    Changed(String),
}

/// The state of one login to one host, across its retries.
pub struct Login {
    pub address: HostAddress,
    pub user: String,
    /// The host's entry, with the alias, address and key for ssh.
    pub(super) host: model::Host,
    pins: Vec<String>,
    accept_new: bool,
    /// Whether to stop after the host has presented its key, without logging in.
    is_host_key_only: bool,
    pub(super) may_ask_password: bool,
    prompts: Arc<LoginPrompts>,
    /// The jump hosts on the route to the host, in order.
    route: OnceLock<Vec<Hop>>,
    /// The pid of this login's ssh, or 0 before it starts. A question from any other ssh is about a jump
    /// host.
    ssh: AtomicU32,
    /// Number of questions that wait for the operator. The login does not time out while there are any.
    waiting: AtomicUsize,
    has_failed: AtomicBool,
    /// Notified when ssh asks for the password a second time, which means that the host refused it.
    pub failed: Notify,
    state: Mutex<State>,
}

/// How far a login attempt got: no host key was presented (`Nobody`), or one was (`Host`, `OtherKey`).
#[derive(Default)]
pub enum LoginStage {
    #[default]
    Nobody,
    Host,
    /// The host presented a key that is not pinned, of a type that it had not presented before.
    OtherKey,
}

#[derive(Default)]
struct State {
    met: LoginStage,
    /// The key types for which a presented key did not match the pins, by jump host index. `None` is the
    /// destination.
    other_keys: BTreeMap<Option<usize>, BTreeSet<String>>,
    /// Fingerprints that the operator's known_hosts revokes for the host.
    revoked: Vec<String>,
    revocation: Option<String>,
    configuration: SshConfig,
    /// The key inside a certificate that ssh is verifying. It is trusted once the login succeeds.
    certified: Option<String>,
    /// The keys of `by_prompt` that this login has used.
    shared_prompts: BTreeSet<String>,
    verdict: Option<KeyVerdict>,
    matched_pin: Option<String>,
    /// The jump host whose key was refused, and why.
    jump_verdict: Option<(String, KeyVerdict)>,
    password: Option<SentPassword>,
    is_retry: bool,
    prompt_guard: Option<OwnedMutexGuard<()>>,
    /// Passwords sent to jump hosts in this attempt. If the same prompt comes again, the password was
    /// refused.
    given_to_jump_hosts: BTreeMap<String, Secret>,
}

struct SentPassword {
    secret: Secret,
    /// Whether the operator typed the password for this login, as opposed to a cached one.
    is_fresh: bool,
}

impl Login {
    pub fn new(address: HostAddress, host: &model::Host, prompts: Arc<LoginPrompts>) -> Arc<Self> {
        Arc::new(Self::with_options(address, host, prompts, false))
    }

    pub(super) fn with_password_choice(
        address: HostAddress,
        host: &model::Host,
        prompts: Arc<LoginPrompts>,
        may_ask_password: bool,
    ) -> Arc<Self> {
        Arc::new(Login { may_ask_password, ..Self::with_options(address, host, prompts, false) })
    }

    /// Creates a login that stops once the host has presented its key.
    pub(crate) fn host_key_only(
        address: HostAddress,
        host: &model::Host,
        prompts: Arc<LoginPrompts>,
    ) -> Arc<Self> {
        Arc::new(Self::with_options(address, host, prompts, true))
    }

    fn with_options(
        address: HostAddress,
        host: &model::Host,
        prompts: Arc<LoginPrompts>,
        is_host_key_only: bool,
    ) -> Self {
        let accepted = prompts.accepted_key(&address).filter(|_| !is_host_key_only);
        let pins =
            if host.host_key.is_empty() { accepted.into_iter().collect() } else { host.host_key.clone() };
        Login {
            address,
            user: host.user.clone(),
            host: host.clone(),
            pins,
            accept_new: host.accept_new,
            is_host_key_only,
            may_ask_password: true,
            prompts,
            route: OnceLock::new(),
            ssh: AtomicU32::new(0),
            waiting: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
            failed: Notify::new(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn is_interactive(&self) -> bool {
        self.prompts.asker.is_terminal()
    }

    pub fn started(&self, ssh: u32) {
        self.ssh.store(ssh, Ordering::Relaxed);
    }

    /// Sets the jump hosts and the revoked keys. Must be called before ssh starts.
    pub(crate) fn set_way(&self, route: Vec<Hop>, revoked: Vec<String>) {
        self.state().revoked = revoked;

        // `Fleet::host` runs one login per host at a time, so the route is set only once.
        let _ = self.route.set(route);
    }

    pub(super) fn set_configuration(&self, own: SshConfig) {
        self.state().configuration = own;
    }

    /// Returns whether the operator's known_hosts files decide about this host's key.
    pub(super) fn needs_known_hosts(&self) -> bool {
        self.pins.is_empty() && !self.accept_new && !self.is_host_key_only
    }

    /// Returns the minimum for every timeout of this connection. It is zero unless the operator has
    /// configured a `ConnectTimeout` or the login has proved slow.
    pub(super) fn patience(&self) -> Duration {
        let own = self.state().configuration.connect_timeout;
        let configured = self.way().iter().map(|hop| hop.own.connect_timeout).fold(own, Duration::max);
        let is_slow = self.prompts.cache().slow.contains(&self.address);
        if is_slow { configured.max(SLOW_LOGIN_LIMIT) } else { configured }
    }

    /// Prepares another attempt with longer timeouts. Returns false if they were already long.
    pub(super) fn allow_more_time(&self) -> bool {
        if self.patience() >= SLOW_LOGIN_LIMIT {
            return false;
        }
        self.prompts.cache().slow.insert(self.address.clone());
        self.tell(&format!(
            "the login is slow, so dkc tries again; to avoid that, set ConnectTimeout {} in ~/.ssh/config",
            SLOW_LOGIN_LIMIT.as_secs()
        ));
        let mut state = self.state();
        (state.password, state.prompt_guard) = (None, None);
        state.given_to_jump_hosts.clear();
        true
    }

    /// Shows a line to the operator. The host may have chosen the text, so control characters are removed.
    pub(super) fn tell(&self, text: &str) {
        self.prompts.asker.tell(&format!("[{}] {}", self.address, text.replace(char::is_control, "")));
    }

    /// Returns the known_hosts lines with which ssh may verify a certificate for this key.
    pub(super) fn authorities_for(&self, fingerprint: &str) -> String {
        if self.check_revoked(None, fingerprint) {
            return String::new();
        }
        let mut state = self.state();
        let lines = state.configuration.authorities.clone();
        state.certified = (!lines.is_empty()).then(|| fingerprint.to_owned());
        lines
    }

    /// Trusts the key of a certificate that ssh has accepted. Call it only after a successful login.
    pub(super) fn accept_certified_key(&self) {
        let Some(fingerprint) = self.state().certified.take() else { return };
        self.prompts.accept_key(&self.address, &fingerprint);
        self.state().verdict = Some(KeyVerdict::Trusted);
    }

    /// Returns whether the destination has presented a key that was not refused.
    pub(super) fn has_reached_host(&self) -> bool {
        let state = self.state();
        state.verdict == Some(KeyVerdict::Trusted) || state.certified.is_some()
    }

    pub fn way(&self) -> &[Hop] {
        self.route.get().map_or(&[], Vec::as_slice)
    }

    pub fn jump_pins(&self, name: &str) -> Vec<String> {
        self.prompts.cache().jump_pins.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn jump_verdict(&self) -> Option<(String, KeyVerdict)> {
        self.state().jump_verdict.clone()
    }

    pub(crate) fn is_by_jump_host(&self, ssh: u32) -> bool {
        let own = self.ssh.load(Ordering::Relaxed);
        own != 0 && own != ssh
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    pub fn pins(&self) -> &[String] {
        &self.pins
    }

    pub fn verdict(&self) -> Option<KeyVerdict> {
        self.state().verdict.clone()
    }

    pub(super) fn matched_pin(&self) -> Option<String> {
        self.state().matched_pin.clone()
    }

    pub(crate) fn password_was_refused(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn gave_password(&self) -> bool {
        self.state().password.is_some()
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn end_attempt(&self) -> LoginStage {
        let mut state = self.state();
        state.given_to_jump_hosts.clear();
        std::mem::take(&mut state.met)
    }

    pub fn other_keys(&self, jump: Option<usize>) -> BTreeSet<String> {
        self.state().other_keys.get(&jump).cloned().unwrap_or_default()
    }

    pub fn revocation(&self) -> Option<String> {
        self.state().revocation.clone()
    }

    /// Records the type of a key that does not match the pins, so that a retry asks for another type. Returns
    /// true for the first such type, whose key the error message reports.
    fn note_other_key(&self, jump: Option<usize>, kind: &str) -> bool {
        let state = &mut *self.state();
        let kinds = state.other_keys.entry(jump).or_default();
        if kinds.insert(kind.into()) {
            state.met = LoginStage::OtherKey;
        }
        kinds.len() == 1
    }

    /// Records that a host was reached, and returns whether a key of this login is revoked. Revocation
    /// overrides any pin.
    fn check_revoked(&self, hop: Option<&Hop>, fingerprint: &str) -> bool {
        let mut state = self.state();
        if matches!(state.met, LoginStage::Nobody) {
            state.met = LoginStage::Host;
        }
        if hop.map_or(&state.revoked, |hop| &hop.own.revoked).iter().any(|key| key == fingerprint) {
            let name = hop.map_or(self.address.to_string(), Hop::name);
            state.revocation = Some(format!("host key {fingerprint} of {name} is revoked in known_hosts"));
        }
        state.revocation.is_some()
    }

    /// Returns a working sudo password. It first tries the password that worked on the user's other hosts,
    /// and then asks the operator. `refusal` tests a password and returns the reason if sudo refuses it.
    pub async fn sudo_password<F: Future<Output = Option<String>>>(
        &self,
        refusal: impl Fn(Secret) -> F,
    ) -> Result<Secret, String> {
        if !self.is_interactive() {
            return Err("sudo needs its password, and there is no terminal for that".into());
        }
        let mut guard = self.prompts.prompt_lock.lock().await;
        let known = self.prompts.cache().of_sudo.get(&self.user).cloned();
        if let Some(known) = known {
            drop(guard);
            if refusal(known.clone()).await.is_none() {
                return Ok(known);
            }
            guard = self.prompts.prompt_lock.lock().await;
        }
        let prompt = format!("[{0}@{1}] sudo password for '{0}':", self.user, self.address);
        let typed = self.prompts.ask_secret(prompt).await.ok_or("no password for sudo was given")?;
        refusal(typed.clone()).await.map_or(Ok(()), Err)?;
        self.prompts.cache().of_sudo.entry(self.user.clone()).or_insert(typed.clone());
        drop(guard);
        Ok(typed)
    }

    /// Returns whether ssh may accept the host's key. The operator is asked at most once per login, however
    /// often ssh asks.
    pub(crate) async fn judge_key(&self, kind: &str, fingerprint: &str) -> bool {
        // An earlier attempt may have met a certificate that ssh refused.
        self.state().certified = None;
        if self.check_revoked(None, fingerprint) {
            return false;
        }
        if !self.pins.is_empty() {
            let is_pinned = self.pins.iter().any(|pin| pin == fingerprint);
            let verdict =
                if is_pinned { KeyVerdict::Trusted } else { KeyVerdict::Changed(fingerprint.into()) };
            if is_pinned || self.note_other_key(None, kind) {
                self.state().verdict = Some(verdict);
            }
            self.state().matched_pin = is_pinned.then(|| fingerprint.into());
            return is_pinned && !self.is_host_key_only;
        }
        if self.is_host_key_only {
            self.state().verdict = Some(KeyVerdict::Unknown(fingerprint.into()));
            return false;
        }
        if let Some(verdict) = self.verdict() {
            // A retry must meet the key that an earlier attempt has accepted.
            let accepted = self.prompts.accepted_key(&self.address);
            return verdict == KeyVerdict::Trusted && accepted.as_deref() == Some(fingerprint);
        }
        let is_trusted = self.accept_new || self.operator_trusts(kind, fingerprint).await;
        if is_trusted {
            self.prompts.accept_key(&self.address, fingerprint);
        }
        let verdict = if is_trusted { KeyVerdict::Trusted } else { KeyVerdict::Unknown(fingerprint.into()) };
        self.state().verdict = Some(verdict);
        is_trusted
    }

    /// Verifies the key of a jump host.
    pub(crate) async fn judge_jump_key(&self, number: usize, kind: &str, fingerprint: &str) -> bool {
        let Some(hop) = self.way().get(number) else { return false };
        if self.check_revoked(Some(hop), fingerprint) {
            return false;
        }
        let name = hop.name();
        let by_pin = self.prompts.jump_verdict_by_pin(&name, fingerprint);
        let verdict = match by_pin {
            Some(verdict) => verdict,
            None if self.accept_new || hop.is_known_to_ssh(fingerprint).await => {
                self.prompts.accept_jump_key(&name, fingerprint);
                KeyVerdict::Trusted
            }
            None => self.ask_about_jump_key(&name, kind, fingerprint).await,
        };
        let is_trusted = verdict == KeyVerdict::Trusted;
        match verdict {
            KeyVerdict::Trusted => drop(self.state().jump_verdict.take_if(|(refused, _)| *refused == name)),
            KeyVerdict::Changed(_) if !self.note_other_key(Some(number), kind) => {}
            _ => self.state().jump_verdict = Some((name, verdict)),
        }
        is_trusted
    }

    /// Asks the operator about a jump host's key. Several hosts may share a jump host, so another login may
    /// have obtained the answer while this one waited for its turn.
    async fn ask_about_jump_key(&self, name: &str, kind: &str, fingerprint: &str) -> KeyVerdict {
        let unknown = KeyVerdict::Unknown(fingerprint.into());
        if !self.is_interactive() {
            return unknown;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _one_at_a_time = self.prompts.prompt_lock.lock().await;
        let by_pin = self.prompts.jump_verdict_by_pin(name, fingerprint);
        let was_declined = self.prompts.cache().declined_jump_keys.contains(name);
        let verdict = match by_pin {
            Some(verdict) => verdict,
            None if was_declined => unknown,
            None => {
                let question = format!("Jump host {name} presents {kind} key {fingerprint}. Trust it?");
                if self.prompts.ask(question, false).await {
                    self.prompts.accept_jump_key(name, fingerprint);
                    KeyVerdict::Trusted
                } else {
                    self.prompts.cache().declined_jump_keys.insert(name.to_owned());
                    unknown
                }
            }
        };
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        verdict
    }

    async fn operator_trusts(&self, kind: &str, fingerprint: &str) -> bool {
        if !self.is_interactive() || self.prompts.has_declined(&self.address) {
            return false;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _one_at_a_time = self.prompts.prompt_lock.lock().await;
        let question = format!("{} presents {kind} key {fingerprint}. Trust it?", self.address);
        let is_trusted = self.prompts.ask(question, false).await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        is_trusted
    }

    /// Answers a prompt of ssh. `None` makes ssh give up.
    pub async fn answer(&self, prompt: &str, is_confirmation: bool) -> Option<String> {
        self.answer_from(false, prompt, is_confirmation).await
    }

    /// Asks for a jump host's password with ssh's prompt, which names the jump host. The answer is reused for
    /// every host behind it until it is refused.
    pub(crate) async fn answer_for_jump_host(&self, prompt: &str, is_confirmation: bool) -> Option<String> {
        self.answer_from(true, prompt, is_confirmation).await
    }

    async fn answer_from(&self, is_jump_host: bool, prompt: &str, is_confirmation: bool) -> Option<String> {
        if !self.is_interactive() {
            return None;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let answer = if is_our_password_prompt(prompt) {
            if is_jump_host { self.jump_password(prompt.trim()).await } else { self.password().await }
        } else if prompt.starts_with(PASSPHRASE_PROMPT) {
            self.shared_secret(prompt.trim(), None).await.map(|secret| secret.reveal().to_owned())
        } else {
            self.other_question(prompt, is_confirmation).await
        };
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        answer
    }

    /// Waits until no other login is asking. This login already has its turn while its password is tested.
    async fn turn(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let has_turn = self.state().prompt_guard.is_some();
        if has_turn { None } else { Some(self.prompts.prompt_lock.lock().await) }
    }

    /// Returns the session's answer to a prompt. Asks the operator if there is none, or if it is `refused`.
    async fn shared_secret(&self, prompt: &str, refused: Option<Secret>) -> Option<Secret> {
        let _one_at_a_time = self.turn().await;
        let typed = self.prompts.cache().by_prompt.get(prompt).cloned();
        let secret = match typed.filter(|typed| Some(typed) != refused.as_ref()) {
            Some(secret) => secret,
            None => self.prompts.ask_secret(format!("[{}] {prompt}", self.address)).await?,
        };
        self.prompts.cache().by_prompt.insert(prompt.to_owned(), secret.clone());
        self.state().shared_prompts.insert(prompt.to_owned());
        Some(secret)
    }

    async fn jump_password(&self, prompt: &str) -> Option<String> {
        let refused = self.state().given_to_jump_hosts.get(prompt).cloned();
        let secret = self.shared_secret(prompt, refused).await?;
        self.state().given_to_jump_hosts.insert(prompt.to_owned(), secret.clone());
        Some(secret.reveal().to_owned())
    }

    async fn password(&self) -> Option<String> {
        if self.gave_password() {
            self.has_failed.store(true, Ordering::Relaxed);
            self.failed.notify_one();
            return None;
        }
        let guard = self.prompts.prompt_lock.clone().lock_owned().await;
        let remembered = self.prompts.password_for(&self.user, &self.address);
        let is_fresh = remembered.is_none();
        let before = if self.state().is_retry { "The password was refused.\n" } else { "" };
        let prompt = format!("{before}[{0}@{1}] Login password for '{0}':", self.user, self.address);
        let secret = match remembered {
            Some(secret) => secret,
            None => self.prompts.ask_secret(prompt).await?,
        };
        let text = secret.reveal().to_owned();
        let mut state = self.state();
        // Block other prompts until a newly typed password is accepted, because other hosts may then reuse
        // it.
        state.prompt_guard = is_fresh.then_some(guard);
        state.password = Some(SentPassword { secret, is_fresh });
        Some(text)
    }

    /// Passes any other prompt of ssh to the operator, such as one for a one-time code.
    async fn other_question(&self, prompt: &str, is_confirmation: bool) -> Option<String> {
        let _one_at_a_time = self.turn().await;
        let wants_yes_or_no = is_confirmation || prompt.contains("(yes/no");
        if wants_yes_or_no {
            let is_yes = self.prompts.ask(prompt.trim().to_owned(), false).await;
            return Some(if is_yes { "yes" } else { "no" }.to_owned());
        }
        let secret = self.prompts.ask_secret(format!("[{}] {}", self.address, prompt.trim())).await?;
        Some(secret.reveal().to_owned())
    }

    /// Handles a successful login. It caches a newly typed password and offers to use it for the remaining
    /// hosts.
    pub async fn succeeded(&self) {
        let (password, guard) = {
            let mut state = self.state();
            (state.password.take(), state.prompt_guard.take())
        };
        let others = {
            let mut known = self.prompts.cache();
            known.expected.remove(&self.address);
            known.refused.remove(&self.address);
            known.expected.values().filter(|user| **user == self.user).count()
        };
        let Some(SentPassword { secret, is_fresh: true }) = password else { return };
        self.prompts.cache().by_host.insert(self.address.clone(), secret.clone());
        if others > 0 {
            let hosts = if others == 1 { "host" } else { "hosts" };
            let question = format!("Use it for the other {others} {hosts} with user {}?", self.user);
            if self.prompts.ask(question, true).await {
                self.prompts.cache().by_user.insert(self.user.clone(), secret);
            }
        }
        drop(guard);
    }

    /// Resets the password state, so that the next attempt asks the operator again.
    pub(crate) fn forget_refused_password(&self) {
        self.gave_up();
        self.has_failed.store(false, Ordering::Relaxed);
        // Consume a pending notification, which would abort the next attempt.
        let _ = futures::FutureExt::now_or_never(self.failed.notified());
        self.state().is_retry = true;
    }

    /// Handles a failed login. It forgets the password and lets other logins ask their questions.
    pub fn gave_up(&self) {
        let mut state = self.state();
        let mut known = self.prompts.cache();
        known.expected.remove(&self.address);
        // A mistyped answer must not stay for the session. The host's key proves that the jump hosts worked.
        for prompt in &state.shared_prompts {
            if state.verdict.is_none() || (prompt.starts_with(PASSPHRASE_PROMPT) && !self.is_host_key_only) {
                known.by_prompt.remove(prompt);
            }
        }
        if state.password.take().is_some() {
            known.by_host.remove(&self.address);
            known.refused.insert(self.address.clone());
        }
        state.prompt_guard = None;
    }
}

/// Returns whether ssh asks for a login password. The prompt is `USER@HOST's password: ` for the password
/// method and `(USER@HOST) Password: ` for keyboard-interactive.
fn is_our_password_prompt(prompt: &str) -> bool {
    let prompt = prompt.trim().to_ascii_lowercase();
    let Some(before) = prompt.strip_suffix("password:") else { return false };
    // A one-time password or a new password follows the login password, and must not be reused.
    !before
        .split(' ')
        .any(|word| ["one-time", "time", "otp", "totp", "token", "new", "current"].contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct FakeOperator {
        answers: Mutex<Vec<&'static str>>,
        seen: Mutex<Vec<String>>,
    }
    impl Asker for FakeOperator {
        fn is_terminal(&self) -> bool {
            true
        }
        fn secret(&self, prompt: &str) -> Option<Secret> {
            self.seen.lock().push(prompt.into());
            Some(Secret::new(self.answers.lock().remove(0).into()))
        }
        fn confirm(&self, question: &str, _default: bool) -> bool {
            self.seen.lock().push(question.into());
            self.answers.lock().remove(0) == "y"
        }
    }

    fn host(pins: &[&str]) -> model::Host {
        model::Host {
            host_key: pins.iter().map(|pin| pin.to_string()).collect(),
            ..model::Host::with_defaults()
        }
    }

    fn prompts(answers: &[&'static str]) -> (Arc<FakeOperator>, Arc<LoginPrompts>) {
        let operator =
            Arc::new(FakeOperator { answers: Mutex::new(answers.to_vec()), seen: Mutex::default() });
        (operator.clone(), Arc::new(LoginPrompts::new(operator)))
    }

    #[tokio::test]
    async fn a_password_is_prompted_for_once_and_tried_on_the_other_hosts() {
        let (operator, prompts) = prompts(&["geheim", "y"]);
        let names: Vec<HostAddress> =
            ["10.0.0.10", "10.0.0.11", "10.0.0.12"].map(|n| n.parse().unwrap()).to_vec();
        prompts.expect(names.iter().map(|name| (name.clone(), "dkc".into())));
        for name in &names {
            let login = Login::new(name.clone(), &host(&[]), prompts.clone());
            assert_eq!(login.answer("dkc@x's password: ", false).await.as_deref(), Some("geheim"));
            login.succeeded().await;
        }
        let want =
            ["[dkc@10.0.0.10] Login password for 'dkc':", "Use it for the other 2 hosts with user dkc?"];
        assert_eq!(*operator.seen.lock(), want);
    }

    #[tokio::test]
    async fn a_host_gets_one_attempt_and_a_refused_password_is_not_retried() {
        let (operator, prompts) = prompts(&["falsch", "richtig"]);
        let login = Login::new("h".parse().unwrap(), &host(&[]), prompts.clone());
        assert_eq!(login.answer("Password:", false).await.as_deref(), Some("falsch"));
        assert_eq!(login.answer("Password:", false).await, None);
        assert!(login.password_was_refused());
        login.gave_up();
        let again = Login::new("h".parse().unwrap(), &host(&[]), prompts);
        assert_eq!(again.answer("Password:", false).await.as_deref(), Some("richtig"));
        assert_eq!(operator.seen.lock().len(), 2);
    }

    #[tokio::test]
    async fn a_jump_host_gets_one_prompt_in_its_own_name_and_another_after_a_refusal() {
        let (operator, prompts) = prompts(&["falsch", "sprung", "geheim"]);
        let prompt = "dkc@10.0.0.1's password: ";
        let login = |name: &str| {
            let login = Login::new(name.parse().unwrap(), &host(&[]), prompts.clone());
            login.started(7);
            login
        };
        let first = login("10.0.0.10");
        assert!(first.is_by_jump_host(8) && !first.is_by_jump_host(7));
        assert_eq!(first.answer_for_jump_host(prompt, false).await.as_deref(), Some("falsch"));
        assert_eq!(first.answer_for_jump_host(prompt, false).await.as_deref(), Some("sprung"));
        let second = login("10.0.0.11");
        assert_eq!(second.answer_for_jump_host(prompt, false).await.as_deref(), Some("sprung"));
        assert_eq!(second.answer("Password:", false).await.as_deref(), Some("geheim"));
        let want = [
            "[10.0.0.10] dkc@10.0.0.1's password:",
            "[10.0.0.10] dkc@10.0.0.1's password:",
            "[dkc@10.0.0.11] Login password for 'dkc':",
        ];
        assert_eq!(*operator.seen.lock(), want);
    }

    #[tokio::test]
    async fn host_keys_are_checked_against_their_pin_and_never_change_silently() {
        let check = |pins: &'static [&'static str], answers: &'static [&'static str]| async move {
            let (_, prompts) = prompts(answers);
            let login = Login::new("h".parse().unwrap(), &host(pins), prompts.clone());
            login.judge_key("ED25519", "SHA256:a").await;
            (login.verdict().unwrap(), prompts.take_learned_keys().len())
        };
        assert_eq!(check(&["SHA256:a"], &[]).await, (KeyVerdict::Trusted, 0));
        assert_eq!(check(&["SHA256:b", "SHA256:a"], &[]).await, (KeyVerdict::Trusted, 0));
        assert_eq!(check(&["SHA256:b"], &[]).await, (KeyVerdict::Changed("SHA256:a".into()), 0));
        assert_eq!(check(&[], &["y"]).await, (KeyVerdict::Trusted, 1));
        assert_eq!(check(&[], &["n"]).await, (KeyVerdict::Unknown("SHA256:a".into()), 0));
    }

    #[test]
    fn a_secret_does_not_print_itself() {
        assert_eq!(format!("{:?}", Secret::new("geheim".into())), "Secret(…)");
    }

    fn login_to(name: &str, prompts: &Arc<LoginPrompts>) -> Arc<Login> {
        Login::new(name.parse().unwrap(), &host(&[]), prompts.clone())
    }

    #[tokio::test]
    async fn a_second_factor_is_asked_for_after_the_password() {
        for prompt in ["(dkc@h) Verification code: ", "(dkc@h) One-time password: "] {
            let login = login_to("h", &prompts(&["secret", "123456"]).1);
            assert_eq!(login.answer("(dkc@h) Password: ", false).await.as_deref(), Some("secret"));
            let code = tokio::time::timeout(SLOW_LOGIN_LIMIT, login.answer(prompt, false)).await;
            assert_eq!(code.expect("no deadlock").as_deref(), Some("123456"));
        }
    }

    #[tokio::test]
    async fn a_passphrase_serves_all_hosts_until_a_login_fails_and_is_not_sent_to_a_host() {
        let (_, prompts) = prompts(&["wrong", "right", "other"]);
        let (prompt, first) = ("Enter passphrase for key '/k': ", login_to("a", &prompts));
        assert_eq!(first.answer(prompt, false).await.as_deref(), Some("wrong"));
        first.gave_up();
        for name in ["a", "b"] {
            assert_eq!(login_to(name, &prompts).answer(prompt, false).await.as_deref(), Some("right"));
        }
        let of_host = format!("(dkc@c) {prompt}");
        assert_eq!(login_to("c", &prompts).answer(&of_host, false).await.as_deref(), Some("other"));
    }

    #[tokio::test]
    async fn a_retry_accepts_only_the_key_of_the_first_attempt() {
        let login = login_to("h", &prompts(&["y"]).1);
        for (key, want) in [("SHA256:a", true), ("SHA256:a", true), ("SHA256:b", false)] {
            assert_eq!(login.judge_key("ssh-ed25519", key).await, want);
        }
    }

    #[test]
    fn a_slow_login_gets_more_time_once_per_session() {
        let (_, prompts) = prompts(&[]);
        let login = login_to("h", &prompts);
        login.set_configuration(SshConfig::parse("connecttimeout 9\n"));
        assert_eq!(login.patience().as_secs(), 9);
        assert!(login.allow_more_time() && !login.allow_more_time());
        assert_eq!(login_to("h", &prompts).patience(), SLOW_LOGIN_LIMIT);
        assert_eq!(login_to("other", &prompts).patience(), Duration::ZERO);
    }
}
