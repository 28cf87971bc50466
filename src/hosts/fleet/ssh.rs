//! Runs scripts and forwards sockets on a host through its SSH control master, using the `openssh` crate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_cluster::control::ControlRequest;
use dkc_inventory::observed::Silence;
use dkc_platform::retry::Retry;
use futures::FutureExt;
use openssh::{ForwardType, RemoteChild, Session, Stdio};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::command_line::{OUTPUT_MARKER, RemoteCommand, command_line, drop_greeting};
use super::control_line::{self, no_daemon};
use super::follow::{OnLine, read_lines};
use super::login::{Login, SLOW_LOGIN_LIMIT, Secret};
use super::master::{ConnectionFiles, is_alive, log_in, silent};
use super::root_access::{TRY_PASSWORD, WITH_PASSWORD};
use super::ssh_options::{MASTER_TIMEOUT, SILENCE_LIMIT};
use super::{HostError, Input, OUTPUT_MAX_BYTES, Output, RootAccess, Script, mux};

/// Maximum number of concurrent SSH channels per host. sshd's `MaxSessions` is 10 by default, which leaves
/// two for the operator's own use of the master.
const CHANNELS_MAX: usize = 8;
const CHANNEL_ATTEMPTS_MAX: u32 = 11;
const CHANNEL_PAUSE: Duration = Duration::from_millis(5);
/// Number of bytes to upload between two progress reports.
const UPLOAD_PIECE_BYTES: usize = 256 * 1024;
/// A script that runs `dkcd ctl` on a host whose sshd does not forward sockets. It reads the request from
/// standard input, which keeps values out of the process list.
const REMOTE_CTL: &str = r#"exec "$1/dkcd" ctl --dir "$1" -"#;
/// The usual causes of a login that succeeds without running its command.
const IGNORED_COMMAND_HINT: &str =
    "; look for a forced command in authorized_keys, or for a line in ~/.bashrc that starts another shell";

pub struct SshHost {
    pub address: HostAddress,
    pub root_access: RootAccess,
    session: Session,
    master: PathBuf,
    channels: Semaphore,
    refusals: AtomicUsize,
    login: Arc<Login>,
    place: ConnectionFiles,
    port: u16,
    connected: Instant,
    /// Whether sshd has opened a channel. Until then, PAM may still be preparing the session.
    has_session: AtomicBool,
    /// Whether the login was repeated with longer timeouts, once that is decided.
    second_login: tokio::sync::OnceCell<bool>,
    next_forward: AtomicU64,
    /// Whether sshd forwards sockets, once known.
    forwards: tokio::sync::OnceCell<bool>,
}

/// Logs in. Failures are classified for exit statuses and advice.
pub async fn connect(place: ConnectionFiles, login: Arc<Login>, port: u16) -> Result<SshHost, HostError> {
    start_master(&place, &login, port).await?;
    let master = place.path("");
    let session = Session::resume_mux(master.clone().into_boxed_path(), None);
    let channels = Semaphore::new(CHANNELS_MAX);
    Ok(SshHost {
        address: login.address.clone(),
        root_access: RootAccess::default(),
        session,
        master,
        channels,
        refusals: AtomicUsize::new(0),
        login,
        place,
        port,
        connected: Instant::now(),
        has_session: AtomicBool::new(false),
        second_login: tokio::sync::OnceCell::new(),
        next_forward: AtomicU64::new(0),
        forwards: tokio::sync::OnceCell::new(),
    })
}

async fn start_master(place: &ConnectionFiles, login: &Arc<Login>, port: u16) -> Result<(), HostError> {
    let result = log_in(place, login, port).await;
    match &result {
        Ok(()) => login.succeeded().await,
        Err(_) => login.gave_up(),
    }
    result
}

/// dkc waits this much longer than the host's own timeout, so that the host's answer can still arrive.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(7);

impl SshHost {
    pub async fn run(&self, script: Script<'_>) -> Result<Output, HostError> {
        let password = self.password_for(&script).await?;
        Box::pin(self.run_with(script, password)).await
    }

    async fn run_with(&self, script: Script<'_>, password: Option<Secret>) -> Result<Output, HostError> {
        let (mut child, _channel, until) = self.begin(&script, password).await?;
        let (action, too_slow) = (script.what, self.timeout_error(&script));
        let running = async {
            let (stdin, stdout, stderr) =
                (child.stdin().take(), child.stdout().take(), child.stderr().take());
            let (sent, stdout, stderr) =
                tokio::join!(feed(stdin, script.input), drain(stdout), drain(stderr));
            let status = match child.wait().await {
                Ok(status) => status.code().unwrap_or(-1),
                // The `openssh` crate reports exit status 127 as an error.
                Err(openssh::Error::Remote(error)) if error.kind() == std::io::ErrorKind::NotFound => 127,
                Err(error) => return Err(error),
            };
            // A script that exits early closes its input. Report its exit status instead of the broken pipe.
            if status == 0 {
                sent.map_err(openssh::Error::ChildIo)?;
            }
            Ok(Output { status, stdout, stderr })
        };
        let ran = tokio::time::timeout_at(until, running).await.map_err(|_| too_slow)?;
        let mut output = ran.map_err(|error| self.ssh_error(action, error))?;
        drop_greeting(&mut output.stderr);
        if drop_greeting(&mut output.stdout) {
            return Ok(output);
        }
        let output_text = output.text() + &String::from_utf8_lossy(&output.stderr);
        Err(if output_text.contains("Password change required") {
            silent(&self.login, Silence::Login, "the password has expired: log in once by hand".into())
        } else {
            let hint = if output.status == 0 { IGNORED_COMMAND_HINT } else { "" };
            let message = format!("the login cannot run commands{}{hint}", super::output_tail(&output_text));
            silent(&self.login, Silence::Other, message)
        })
    }

    /// Waits for a free channel and starts the script. Returns the child, the channel's permit and the
    /// deadline.
    ///
    /// Each time sshd refuses a channel (`MaxSessions`), the number of permits drops by one. The last permit
    /// is kept and retried with backoff, because sshd frees a channel only shortly after its command has
    /// ended.
    async fn begin(
        &self,
        script: &Script<'_>,
        password: Option<Secret>,
    ) -> Result<(RemoteChild<'_>, SemaphorePermit<'_>, Instant), HostError> {
        let text = [if password.is_some() { WITH_PASSWORD } else { "" }, script.text].concat();
        let RemoteCommand { line, preamble } = command_line(&text, script.arguments, script.limit);
        let mut retry = Retry::times(CHANNEL_ATTEMPTS_MAX, CHANNEL_PAUSE).with_backoff(|pause| pause * 2);
        let mut may_log_in_again = true;
        loop {
            let channel = self.channels.acquire().await.expect("never closed");
            let limit = script.limit + TIMEOUT_MARGIN.max(self.login.patience());
            let is_first = !self.has_session.load(Ordering::Relaxed);
            let until = Instant::now() + if is_first { limit.max(SLOW_LOGIN_LIMIT) } else { limit };
            let mut command = self.session.raw_command(&line);
            let spawning =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
            match tokio::time::timeout_at(until, spawning).await.map_err(|_| self.timeout_error(script))? {
                Ok(mut child) => {
                    self.has_session.store(true, Ordering::Relaxed);
                    let until = Instant::now() + limit;
                    if let Some(input) = child.stdin() {
                        let password = password.as_ref().map(Secret::line).unwrap_or_default();
                        for text in [preamble.as_str(), password.as_str()] {
                            // If the script has already ended, its output will explain why.
                            let _ = tokio::time::timeout_at(until, input.write_all(text.as_bytes())).await;
                        }
                    }
                    return Ok((child, channel, until));
                }
                Err(openssh::Error::SshMux(error)) if error.to_string().contains("open refused") => {
                    if self.refusals.fetch_add(1, Ordering::Relaxed) + 1 < CHANNELS_MAX {
                        channel.forget();
                    } else if !retry.pause().await {
                        return Err(self.ssh_error(script.what, openssh::Error::SshMux(error)));
                    }
                }
                Err(error) => {
                    if !(is_first && std::mem::take(&mut may_log_in_again) && self.log_in_again().await) {
                        return Err(self.ssh_error(script.what, error));
                    }
                }
            }
        }
    }

    /// Repeats the login with longer timeouts if ssh gave up before the first channel. sshd answers no
    /// keepalive while PAM opens the session, which takes 25 s if logind is stuck.
    async fn log_in_again(&self) -> bool {
        let attempt = || async {
            if self.connected.elapsed() < SILENCE_LIMIT || !self.login.allow_more_time() {
                return false;
            }
            self.close().await;
            let _ = std::fs::remove_file(&self.master);
            start_master(&self.place, &self.login, self.port).await.is_ok()
        };
        *self.second_login.get_or_init(|| attempt().boxed()).await
    }

    /// Streams the script's output. This occupies one channel until the script ends.
    pub async fn follow(&self, script: Script<'_>, on_line: OnLine<'_>) -> Result<i32, HostError> {
        let (mut child, _channel, _) = self.begin(&script, self.password_for(&script).await?).await?;
        let has_started = AtomicBool::new(false);
        let on_own_line = |line: &str| {
            if has_started.fetch_or(line.ends_with(OUTPUT_MARKER), Ordering::Relaxed) {
                on_line(line)
            }
        };
        let following = async {
            // Keep the input open, because the script ends when it closes.
            let _input = child.stdin().take();
            let (read, _) =
                tokio::join!(read_lines(child.stdout().take(), &on_own_line), drain(child.stderr().take()));
            read.map_err(openssh::Error::ChildIo)?;
            Ok(child.wait().await?.code().unwrap_or(-1))
        };
        following.await.map_err(|error| self.ssh_error(script.what, error))
    }

    /// Returns the sudo password if the script needs it. Only scripts built with `with_root!` do.
    async fn password_for(&self, script: &Script<'_>) -> Result<Option<Secret>, HostError> {
        if script.text.contains("as_root()") { self.sudo_password().await } else { Ok(None) }
    }

    /// Returns the sudo password, asking for it and testing it on first use. Returns `None` if the inventory
    /// says that this host needs no password.
    pub async fn sudo_password(&self) -> Result<Option<Secret>, HostError> {
        if !self.root_access.takes_password.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let refusal = |password| async move {
            let script = Script::new("sudo", TRY_PASSWORD, &[], super::STEP_LIMIT);
            match self.run_with(script, Some(password)).await {
                Ok(Output { status: 0, .. }) => None,
                Ok(output) => Some(format!(
                    "sudo refuses{}",
                    super::output_tail(&String::from_utf8_lossy(&output.stderr))
                )),
                Err(error) => Some(error.to_string()),
            }
        };
        let password =
            self.root_access.password.get_or_try_init(|| Box::pin(self.login.sudo_password(refusal))).await;
        let password = password.map_err(|reason| silent(&self.login, Silence::Login, reason))?;
        self.root_access.learn(true);
        Ok(Some(password.clone()))
    }

    fn timeout_error(&self, script: &Script<'_>) -> HostError {
        HostError::TooSlow { host: self.address.clone(), what: script.what, limit_s: script.limit.as_secs() }
    }

    fn ssh_error(&self, what: &'static str, error: openssh::Error) -> HostError {
        let source = std::io::Error::other(format!("SSH connection lost: {error}"));
        HostError::Broken { host: self.address.clone(), what, source }
    }

    /// Opens a forwarded connection to the control socket of the daemon in `dir`. Returns `None` if sshd
    /// forbids forwarding.
    pub(crate) async fn control_stream(&self, dir: &str) -> Result<Option<UnixStream>, HostError> {
        if *self.forwards.get_or_try_init(|| self.probe_forwarding(dir)).await? {
            self.forward(dir).await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Tests whether sshd forwards sockets.
    ///
    /// A forwarded connection closes at once both if sshd forbids forwarding and if no daemon listens. A
    /// query that runs on the host distinguishes the two cases. If no daemon listens, the test fails and is
    /// repeated on the next use.
    async fn probe_forwarding(&self, dir: &str) -> Result<bool, HostError> {
        let broken = |reason: String| no_daemon(&self.address, dir, &reason);
        let line = control_line::encode(&ControlRequest::STATUS).map_err(broken)?;
        let mut stream = BufReader::new(self.forward(dir).await?);
        let answer = control_line::exchange(&mut stream, &line, MASTER_TIMEOUT, || ()).await;
        if answer.and_then(|answer| control_line::decode(&answer)).is_ok() {
            self.has_session.store(true, Ordering::Relaxed);
            return Ok(true);
        }
        self.ask_there(dir, &line, MASTER_TIMEOUT).await.map(|_| false)
    }

    /// Sends a control request by running `dkcd ctl` on the host.
    pub(crate) async fn ask_there(
        &self,
        dir: &str,
        line: &str,
        limit: Duration,
    ) -> Result<String, HostError> {
        let input = Input::Bytes(line.as_bytes());
        let script = Script { what: "ask the daemon", text: REMOTE_CTL, arguments: &[dir], input, limit };
        let output = self.run(script).await?;
        // `dkcd ctl` exits with a non-zero status for an error reply, so check the output instead.
        if !output.stdout.is_empty() {
            Ok(output.text())
        } else {
            let output_text = String::from_utf8_lossy(&output.stderr);
            Err(no_daemon(&self.address, dir, output_text.lines().last().unwrap_or("no output").trim()))
        }
    }

    /// Forwards a new private socket to the daemon's control socket, and opens one connection through it.
    async fn forward(&self, dir: &str) -> Result<UnixStream, HostError> {
        let remote_socket = PathBuf::from(dir).join(dkc_cluster::config::paths::CONTROL_SOCKET);
        let name = format!("f{}", self.next_forward.fetch_add(1, Ordering::Relaxed));
        let local_socket = self.master.with_extension(name);
        let forward = self.session.request_port_forward(
            ForwardType::Local,
            unix_socket(&local_socket),
            unix_socket(&remote_socket),
        );
        if !matches!(tokio::time::timeout(MASTER_TIMEOUT, forward).await, Ok(Ok(()))) {
            return Err(no_daemon(&self.address, dir, "the SSH master refused to forward its socket"));
        }
        let stream = UnixStream::connect(&local_socket).await;
        // The open connection no longer needs the listener.
        let _ = self
            .session
            .close_port_forward(ForwardType::Local, unix_socket(&local_socket), unix_socket(&remote_socket))
            .await;
        let _ = std::fs::remove_file(&local_socket);
        stream.map_err(|error| no_daemon(&self.address, dir, &error.to_string()))
    }

    pub async fn is_alive(&self) -> bool {
        is_alive(&self.session).await
    }

    pub async fn close(&self) {
        mux::terminate(&self.master).await;
    }
}

fn unix_socket(path: &Path) -> openssh::Socket<'_> {
    openssh::Socket::UnixSocket { path: path.into() }
}

/// Writes a step's input and closes it.
pub async fn feed(pipe: Option<impl AsyncWrite + Unpin>, input: Input<'_>) -> std::io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    match input {
        Input::Nothing => {}
        Input::Bytes(bytes) => pipe.write_all(bytes).await?,
        Input::Pieces { bytes, on_bytes } => {
            let mut sent = 0;
            for piece in bytes.chunks(UPLOAD_PIECE_BYTES) {
                pipe.write_all(piece).await?;
                sent += piece.len();
                on_bytes(sent, bytes.len());
            }
        }
        Input::File { path, bytes, on_bytes } => {
            let mut file = tokio::fs::File::open(path).await?.take(bytes);
            let (mut piece, mut sent) = (vec![0; UPLOAD_PIECE_BYTES], 0);
            loop {
                let count = file.read(&mut piece).await?;
                if count == 0 {
                    break;
                }
                pipe.write_all(&piece[..count]).await?;
                sent += count;
                on_bytes(sent, bytes as usize);
            }
        }
    }
    pipe.shutdown().await
}

/// Reads a step's output. Output beyond the limit is read and discarded, so that the step does not block.
pub async fn drain(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut kept = Vec::new();
    if let Some(mut pipe) = pipe {
        let _ = (&mut pipe).take(OUTPUT_MAX_BYTES).read_to_end(&mut kept).await;
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    }
    kept
}
