//! Logs in to a host by starting an SSH control master. dkc starts the master itself, so that it can ask for
//! passwords.
//!
//! *Invariant:* a new host key needs the operator's consent, which an entry in `known_hosts` also gives.
//!
//! *Invariant:* secrets never appear in arguments, the environment or files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dkc_inventory::model::DEFAULT_SSH_PORT;
use dkc_inventory::observed::Silence;
use dkc_platform::retry::Retry;
use dkc_platform::ssh_masters;
use openssh::Session;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::jump::{self, SshConfig};
use super::login::{KeyVerdict, Login, LoginStage, SLOW_LOGIN_LIMIT};
use super::ssh_options::{MASTER_TIMEOUT, options_of_every_connection, silence_option};
use super::{HostError, askpass, mux};

/// Timeout for establishing the TCP connection and receiving the SSH banner.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// Timeout of a login, which covers key exchange, slow name lookups and PAM on the host. It is extended while
/// the operator is typing.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the banner of an unfinished login is searched for links. A quick login shows none.
const BANNER_INTERVAL: Duration = Duration::from_secs(3);
/// Limits concurrent logins through jump hosts. By default, sshd drops connections at random once ten are
/// unauthenticated.
static JUMP_LOGIN_PERMITS: Semaphore = Semaphore::const_new(8);
/// Number of password attempts, the same as ssh's default.
const PASSWORDS_MAX: u32 = 3;
/// The first pause after sshd has dropped the connection.
const DROPPED_PAUSE: Duration = Duration::from_millis(100);
const DROPPED_ATTEMPTS_MAX: u32 = 5;
/// A connection counts as dropped by a busy sshd only if it fails within this time. A slower failure is not
/// retried.
const SSHD_DROP_WINDOW: Duration = Duration::from_secs(2);

/// The path of a master's socket, after which the connection's other files are named.
pub struct ConnectionFiles(pub PathBuf);

impl ConnectionFiles {
    pub(super) fn path(&self, ending: &str) -> PathBuf {
        format!("{}{ending}", self.0.display()).into()
    }
}

/// Fetches the host's key without logging in.
pub(crate) async fn look_at_key(
    place: ConnectionFiles,
    login: Arc<Login>,
    port: u16,
) -> Result<KeyVerdict, HostError> {
    let result = log_in(&place, &login, port).await;
    login.gave_up();
    match (login.verdict(), result) {
        (Some(verdict), _) => Ok(verdict),
        (None, Err(error)) => Err(error),
        (None, Ok(())) => Err(silent(&login, Silence::Other, "ssh did not report its key".into())),
    }
}

/// Logs in, and retries in these cases:
///
/// - The host presented a key that is not pinned. Its key of another type may be the pinned one.
/// - No known authority confirmed the host's certificate.
/// - The host refused a password.
/// - A busy sshd dropped the connection (`MaxStartups`).
/// - The host presented its key, and then needed too long for the login.
pub(super) async fn log_in(place: &ConnectionFiles, login: &Arc<Login>, port: u16) -> Result<(), HostError> {
    let own = configuration(login, port).await;
    let mut own = if login.needs_known_hosts() { own.with_authorities().await } else { own };
    login.set_configuration(own.clone());
    login.set_way(jump::route_to(&own).await, own.revoked.clone());
    let _turn = if own.has_jump_host() { JUMP_LOGIN_PERMITS.acquire().await.ok() } else { None };
    let mut passwords = 1..PASSWORDS_MAX;
    let mut retry = Retry::times(DROPPED_ATTEMPTS_MAX, DROPPED_PAUSE).with_backoff(|pause| pause * 2);
    loop {
        let started = Instant::now();
        let Err(error) = attempt_login(place, login, port, &own).await else { return Ok(()) };
        let is_dropped = started.elapsed() < SSHD_DROP_WINDOW
            && ["closed", "reset"].iter().any(|word| error.to_string().contains(word));
        match login.end_attempt() {
            LoginStage::OtherKey => {}
            LoginStage::Host
                if login.gave_password()
                    && matches!(error, HostError::Silent { kind: Silence::Login, .. }) =>
            {
                passwords.next().ok_or(error)?;
                login.forget_refused_password();
            }
            LoginStage::Host
                if matches!(error, HostError::Silent { kind: Silence::Timeout, .. })
                    && login.has_reached_host()
                    && login.allow_more_time() => {}
            // No authority has confirmed the certificate, so the plain key must decide.
            LoginStage::Host
                if !own.authorities.is_empty()
                    && matches!(error, HostError::Silent { kind: Silence::Other, .. }) =>
            {
                own.authorities.clear();
                login.set_configuration(own.clone());
            }
            LoginStage::Nobody if is_dropped && retry.pause().await => {}
            _ => return Err(error),
        }
    }
}

/// Returns whether the operator's known_hosts files have a certificate authority for the host.
pub(super) async fn has_known_authority(login: &Login, port: u16) -> bool {
    let own = configuration(login, port).await.with_authorities().await;
    !own.authorities.is_empty()
}

/// Reads the operator's configuration for the host. An alias in that configuration overrides the recorded
/// SSH address, because the operator updates the alias when a public address changes.
pub(super) async fn configuration(login: &Login, port: u16) -> SshConfig {
    let (user, port) = (Some(login.user.as_str()), non_default_port(port));
    if let Some(address) = login.host.scoped_ssh_address() {
        return SshConfig::of(&address, user, port).await;
    }
    let name = login.host.ssh_alias.as_ref().unwrap_or(&login.address);
    let own = SshConfig::of(name.as_str(), user, port).await;
    match &login.host.ssh_address {
        Some(address) if address != name && own.hostname == name.as_str() => {
            SshConfig::of(address.as_str(), user, port).await
        }
        _ => own,
    }
}

async fn attempt_login(
    place: &ConnectionFiles,
    login: &Arc<Login>,
    port: u16,
    own: &SshConfig,
) -> Result<(), HostError> {
    let local_error = |source| HostError::Here { what: "start ssh".into(), source };
    let askpass_socket = place.path(".ask");
    let listener = UnixListener::bind(&askpass_socket).map_err(local_error)?;
    let helper = tokio::spawn(askpass::serve(listener, login.clone()));
    let log_path = place.path(".log");
    let log = std::fs::File::create(&log_path).map_err(local_error)?;
    let has_jump_host = own.has_jump_host();
    let mut command =
        master_command(&place.path(""), &askpass_socket, login, port, own).map_err(local_error)?;
    command.stderr(log).kill_on_drop(true).process_group(0);
    let mut child = command.spawn().map_err(local_error)?;
    login.started(child.id().unwrap_or_default());
    // A proxy command may first sign the operator in to a cloud.
    let limit = login.patience().max(if own.has_proxy_command { SLOW_LOGIN_LIMIT } else { LOGIN_TIMEOUT });
    let status = wait_for_login(&mut child, login, &log_path, limit).await;
    helper.abort();
    let _ = std::fs::remove_file(&askpass_socket);
    let stderr = read_log(&log_path);
    let _ = std::fs::remove_file(&log_path);
    match status {
        Some(true) => {
            login.accept_certified_key();
            verify(&place.path(""), login, key_was_checked(login.verdict())).await
        }
        Some(false) => Err(login_error(login, &stderr, has_jump_host)),
        None => Err(silent(login, Silence::Timeout, no_answer(limit))),
    }
}

fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Keeps ssh's own messages, which end with a carriage return. The words of a banner say nothing about a
/// failure.
fn without_banner(log: &str) -> String {
    let own: String = log.split_inclusive('\n').filter(|line| line.ends_with("\r\n")).collect();
    if own.is_empty() { log.to_owned() } else { own }
}

/// Returns `Some(true)` if the master is up, `Some(false)` if the login failed, and `None` on timeout.
async fn wait_for_login(
    child: &mut tokio::process::Child,
    login: &Login,
    log: &Path,
    limit: Duration,
) -> Option<bool> {
    let (mut deadline, mut links_shown) = (Instant::now() + limit, 0);
    loop {
        tokio::select! {
            status = child.wait() => return Some(status.is_ok_and(|status| status.success())),
            () = login.failed.notified() => {
                kill_process_group(child).await;
                return Some(false);
            }
            () = tokio::time::sleep(BANNER_INTERVAL) => {
                if login.is_waiting() {
                    deadline = Instant::now() + limit;
                    continue;
                }
                // A host with single sign-on waits until the operator has opened a link.
                for line in read_log(log).lines().filter(|line| line.contains("https://")).skip(links_shown) {
                    login.tell(line);
                    links_shown += 1;
                }
            }
            () = tokio::time::sleep_until(deadline) => {
                if !login.is_waiting() {
                    kill_process_group(child).await;
                    return None;
                }
                deadline = Instant::now() + limit;
            }
        }
    }
}

/// Kills ssh's process group, which includes any ssh that it started for a jump host.
async fn kill_process_group(child: &mut tokio::process::Child) {
    if let Some(group) = child.id().and_then(|id| i32::try_from(id).ok()) {
        let _ =
            nix::sys::signal::killpg(nix::unistd::Pid::from_raw(group), nix::sys::signal::Signal::SIGKILL);
    }
    let _ = child.kill().await;
}

/// Returns whether ssh presented the host key to dkc and the key was trusted. Otherwise the connection must
/// not be used. Our ssh options disable every known way to skip that step, and this check also covers unknown
/// ways.
fn key_was_checked(verdict: Option<KeyVerdict>) -> bool {
    verdict == Some(KeyVerdict::Trusted)
}

/// Builds the command that starts the master. Options on the command line override the operator's
/// configuration, because ssh uses the first value that it sees.
fn master_command(
    master: &Path,
    askpass_socket: &Path,
    login: &Login,
    port: u16,
    own: &SshConfig,
) -> std::io::Result<tokio::process::Command> {
    let program = askpass::own_program()?;
    let mut command = tokio::process::Command::from(ssh_masters::master_command(master));
    command.args(["-l", &login.user]);
    if let Some(port) = non_default_port(port) {
        command.args(["-p", &port.to_string()]);
    }
    if let Some(last) = login.way().len().checked_sub(1) {
        command.args(["-o", &jump::proxy_command(&program, last)]);
    }
    for option in options_of_every_connection(login.is_interactive())
        .into_iter()
        .chain(own.key_types_option(&login.other_keys(None)))
    {
        command.args(["-o", &option]);
    }
    if own.knows_gssapi_key_exchange {
        command.args(["-o", "GSSAPIKeyExchange=no"]);
    }
    command.args(["-o", &connect_timeout(own.has_jump_host(), login.patience())]);
    command.args(["-o", &silence_option(login.patience())]);
    command.args(["-o", &format!("KnownHostsCommand={}", askpass::known_hosts_command(&program))]);
    command.env(askpass::SOCKET_VARIABLE, askpass_socket);
    // Set this even without a terminal. The ssh of a jump host ignores BatchMode and would prompt directly.
    command.env("SSH_ASKPASS", &program).env("SSH_ASKPASS_REQUIRE", "force");
    if !login.may_ask_password {
        command.args(["-o", "PasswordAuthentication=no", "-o", "KbdInteractiveAuthentication=no"]);
    }
    if let Some(file) = &login.host.ssh_key {
        command.arg("-i").arg(file);
    }
    let destination = match (&login.host.ssh_address, &login.host.ssh_alias) {
        (Some(_), _) => own.destination.as_str(),
        (None, Some(alias)) => {
            // The inventory's address applies even if the alias has changed or is unknown on this machine.
            command.args(["-o", &format!("HostName={}", login.address)]);
            alias.as_str()
        }
        (None, None) => login.address.as_str(),
    };
    command.args(["--", &super::alias_case::as_configured(destination)]);
    Ok(command)
}

/// Returns the `ConnectTimeout` option. Behind a jump host there is no such timeout, because the destination
/// seems silent while the operator answers questions about the jump host. The login timeout still applies.
fn connect_timeout(has_jump_host: bool, patience: Duration) -> String {
    if has_jump_host {
        "ConnectTimeout=none".into()
    } else {
        format!("ConnectTimeout={}", CONNECT_LIMIT.max(patience).as_secs())
    }
}

/// Returns the port only if it is not the default, so that the operator's ssh configuration can set another
/// one.
fn non_default_port(port: u16) -> Option<u16> {
    Some(port).filter(|port| *port != DEFAULT_SSH_PORT)
}

/// Checks that the host key was verified and that the master works, and closes the master otherwise. ssh may
/// exit with 0 without leaving a working socket, so the master must answer a request.
async fn verify(master: &Path, login: &Login, key_was_checked: bool) -> Result<(), HostError> {
    if key_was_checked && is_alive(&Session::resume_mux(master.into(), None)).await {
        return Ok(());
    }
    mux::terminate(master).await;
    if !key_was_checked {
        let message = "ssh logged in without showing the host key, because of a setting in its configuration; \
                       the connection was closed unused";
        return Err(silent(login, Silence::Other, message.into()));
    }
    Err(silent(login, Silence::Other, "ssh logged in but left no control master".into()))
}

/// Returns whether the session's master answers.
pub(super) async fn is_alive(session: &Session) -> bool {
    matches!(tokio::time::timeout(MASTER_TIMEOUT, session.check()).await, Ok(Ok(())))
}

pub(super) fn silent(login: &Login, kind: Silence, message: String) -> HostError {
    HostError::Silent { host: login.address.clone(), kind, message }
}

/// The message for a host whose kernel accepts connections while sshd does not answer. This happens when its
/// processes are frozen or starved, or when its disk hangs.
pub(crate) const HANGS: &str = "its ssh port opens, but sshd is silent: the host hangs";

fn no_answer(limit: Duration) -> String {
    format!("no reply within {} s", limit.as_secs())
}

/// Builds the error for a failed login, from the host key verdicts and ssh's standard error (`stderr`).
fn login_error(login: &Login, stderr: &str, has_jump_host: bool) -> HostError {
    if let Some(message) = login.revocation() {
        return silent(login, Silence::Login, message);
    }
    match login.jump_verdict() {
        Some((name, KeyVerdict::Changed(shown))) => {
            let pinned = login.jump_pins(&name).join(" or ");
            let message = format!(
                "the host key of jump host {name} has changed: pinned {pinned}, presented {shown}; \
                 if that is right: trust update {name}"
            );
            return silent(login, Silence::HostKeyChanged, message);
        }
        Some((name, KeyVerdict::Unknown(shown))) => {
            let message = format!("host key {shown} of jump host {name} is not trusted yet");
            return silent(login, Silence::HostKeyUnknown, message);
        }
        _ => {}
    }
    match login.verdict() {
        Some(KeyVerdict::Changed(shown)) => {
            let message =
                format!("the host key has changed: pinned {}, presented {shown}", login.pins().join(" or "));
            return silent(login, Silence::HostKeyChanged, message);
        }
        Some(KeyVerdict::Unknown(shown)) => {
            return silent(login, Silence::HostKeyUnknown, format!("host key {shown} is not trusted yet"));
        }
        _ => {}
    }
    let (kind, message) = classify_failure(stderr, login.gave_password() || login.password_was_refused());
    let message = match kind {
        Silence::Timeout => no_answer(CONNECT_LIMIT.max(login.patience())),
        Silence::Hangs => format!("{message} (if it is only slow, raise ConnectTimeout in ~/.ssh/config)"),
        _ => message,
    };
    // ssh does not pass on messages of a jump host's ssh once it has started a master.
    let message = if has_jump_host && kind == Silence::Unreachable {
        format!(
            "{message}; connected via jump host, try: ssh {}@{}",
            login.user,
            login.host.ssh_alias.as_ref().unwrap_or(&login.address)
        )
    } else {
        message
    };
    silent(login, kind, message)
}

fn classify_failure(log: &str, sent_password: bool) -> (Silence, String) {
    let stderr = without_banner(log);
    let mut lines = stderr.lines().map(str::trim).filter(|line| !line.is_empty());
    // This line is only a consequence of the closed connection. The line before it gives the cause.
    let is_consequence = |line: &&str| line.contains("closed by UNKNOWN port");
    let last =
        lines.rfind(|line| !is_consequence(line)).or(stderr.lines().next()).unwrap_or("ssh gave no reason");
    let has = |phrases: &[&str]| phrases.iter().any(|word| stderr.contains(word));
    if has(&["during banner exchange"]) && !has(&["closed", "reset"]) {
        return (Silence::Hangs, HANGS.into());
    }
    if has(&["timed out"]) {
        return (Silence::Timeout, no_answer(CONNECT_LIMIT));
    }
    if has(&["REVOKED HOST KEY"]) {
        return (Silence::Login, "the host key or its authority is revoked in known_hosts".into());
    }
    if has(&["Bad configuration option"]) {
        return (Silence::Other, format!("ssh on this machine is older than OpenSSH 8.5 ({last})"));
    }
    if has(&["Too many authentication failures"]) && !sent_password {
        return (
            Silence::Login,
            "ssh offered too many keys: set IdentitiesOnly yes and IdentityFile for it".into(),
        );
    }
    if has(&["Permission denied"]) || sent_password {
        let message = if sent_password { "the password was refused" } else { "login refused" };
        return (Silence::Login, format!("{message} ({last})"));
    }
    if has(&["refused", "No route", "unreachable", "resolve", "closed", "reset", "not known"]) {
        // PAM explains a refusal, such as "System is booting up", before sshd closes the connection.
        let reason = log.lines().map(str::trim).rfind(|line| !line.is_empty() && *line != last);
        let reason = reason.filter(|_| last.starts_with("Connection closed by"));
        let reason = reason.map(|line| format!(", after: {:.200}", line.replace(char::is_control, "")));
        return (Silence::Unreachable, last.to_owned() + &reason.unwrap_or_default());
    }
    (Silence::Other, last.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_a_closed_connection_is_kept() {
        let (_, message) =
            classify_failure("System is booting up.\n\nConnection closed by h1 port 22\r\n", false);
        assert_eq!(message, "Connection closed by h1 port 22, after: System is booting up.");
    }

    #[test]
    fn causes_of_ssh_failures_are_distinguished() {
        let check = |stderr: &str, sent_password: bool, want: Silence| {
            assert_eq!(classify_failure(stderr, sent_password).0, want)
        };
        check("ssh: connect to host 10.0.0.1 port 22: Connection timed out", false, Silence::Timeout);
        check("ssh: connect to host 10.0.0.1 port 22: Connection refused", false, Silence::Unreachable);
        let silent = "Connection timed out during banner exchange\nConnection to 10.0.0.1 port 22 timed out";
        check(silent, false, Silence::Hangs);
        check("ssh: connect to host 10.0.0.1 port 22: No route to host", false, Silence::Unreachable);
        check("ssh: Could not resolve hostname nix: Name or service not known", false, Silence::Unreachable);
        check("dkc@10.0.0.1: Permission denied (publickey,password).", false, Silence::Login);
        check("", true, Silence::Login);
        check("Bad configuration option: knownhostscommand", false, Silence::Other);
        check("", false, Silence::Other);
    }

    #[test]
    fn a_jump_host_is_detected_in_the_operators_ssh_configuration() {
        let check = |configuration: &str, want: bool| {
            assert_eq!(SshConfig::parse(configuration).has_jump_host(), want)
        };
        check("user dkc\nproxyjump dkc@10.0.0.1\nport 22\n", true);
        check("proxycommand nc -X connect %h %p\n", true);
        check("proxycommand none\n", false);
        check("user dkc\nproxyusefdpass no\n", false);
    }

    #[test]
    fn an_option_that_this_ssh_does_not_know_is_left_out() {
        let check = |configuration: &str, want: bool| {
            assert_eq!(SshConfig::parse(configuration).knows_gssapi_key_exchange, want)
        };
        check("user dkc\ngssapikeyexchange yes\n", true);
        check("user dkc\ngssapiauthentication yes\n", false);
    }

    #[test]
    fn only_a_key_that_was_shown_and_is_the_pinned_one_opens_a_connection() {
        let check = |verdict: Option<KeyVerdict>, want: bool| assert_eq!(key_was_checked(verdict), want);
        check(Some(KeyVerdict::Trusted), true);
        check(Some(KeyVerdict::Changed("SHA256:b".into())), false);
        check(Some(KeyVerdict::Unknown("SHA256:b".into())), false);
        check(None, false);
    }

    #[test]
    fn host_keys_are_always_checked_and_passwords_need_a_terminal() {
        for is_interactive in [true, false] {
            let options = options_of_every_connection(is_interactive);
            assert!(options.contains(&"StrictHostKeyChecking=yes".to_owned()));
            assert!(options.contains(&"ForwardAgent=no".to_owned()));
            assert_eq!(options.contains(&"BatchMode=yes".to_owned()), !is_interactive);
        }
    }

    #[test]
    fn no_secret_is_in_the_arguments_or_the_environment_of_ssh() {
        // The command is built before any password is known and is not changed afterwards. So it suffices to
        // check that it holds only paths, options and names.
        let host = dkc_inventory::model::Host { port: 2222, ..dkc_inventory::model::Host::with_defaults() };
        struct Ready;
        impl super::super::Asker for Ready {
            fn is_terminal(&self) -> bool {
                true
            }
            fn secret(&self, _: &str) -> Option<super::super::Secret> {
                Some(super::super::Secret::new("correct-horse".into()))
            }
            fn confirm(&self, _: &str, _: bool) -> bool {
                true
            }
        }
        let prompts = Arc::new(super::super::login::LoginPrompts::new(Arc::new(Ready)));
        let login = Login::new("10.0.0.1".parse().unwrap(), &host, prompts);
        let command = master_command(
            Path::new("/run/d/0"),
            Path::new("/run/d/0.ask"),
            &login,
            2222,
            &SshConfig::default(),
        )
        .unwrap();
        let command = command.as_std();
        let arguments: Vec<String> =
            command.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
        assert!(arguments.windows(2).any(|pair| pair == ["-p", "2222"]));
        assert_eq!(arguments.last().map(String::as_str), Some("10.0.0.1"));
        let environment: Vec<_> =
            command.get_envs().filter_map(|(name, value)| Some((name, value?))).collect();
        let names: Vec<_> = environment.iter().map(|(name, _)| name.to_string_lossy().into_owned()).collect();
        assert_eq!(names, ["DKC_ASKPASS_SOCKET", "SSH_ASKPASS", "SSH_ASKPASS_REQUIRE"]);
    }

    #[test]
    fn a_banner_does_not_change_the_cause_of_a_failure() {
        let log = "Idle sessions are timed out.\ndkc@h: Permission denied (publickey).\r\n";
        assert_eq!(classify_failure(&without_banner(log), false).0, Silence::Login);
    }

    #[test]
    fn the_operators_connect_timeout_only_lengthens_the_limits() {
        for (seconds, connect, count) in [(0, 5, 3), (2, 5, 3), (61, 61, 13)] {
            let patience = Duration::from_secs(seconds);
            assert_eq!(connect_timeout(false, patience), format!("ConnectTimeout={connect}"));
            assert_eq!(silence_option(patience), format!("ServerAliveCountMax={count}"));
        }
    }
}
