//! Lets ssh call back into `dkc`, as its `SSH_ASKPASS`, `KnownHostsCommand` and `ProxyCommand` helper.
//!
//! ssh starts a second `dkc` process, with the path of a private socket in its environment. This helper sends
//! ssh's question over the socket to the main `dkc` process and prints the answer.
//!
//! *Invariant:* a secret travels only over that socket, which is in a directory of mode 0700, and over the
//! pipe to ssh.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use dkc_platform::accept;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::jump;
use super::login::Login;
use super::ssh_options::silence_option;

/// The environment variable that makes `dkc` run as the helper. It holds the socket's path, never a secret.
pub(crate) const SOCKET_VARIABLE: &str = "DKC_ASKPASS_SOCKET";
/// The helper's first argument when ssh asks about a host key. ssh fills in the other arguments.
const HOST_KEY_ARGUMENT: &str = "host-key";
/// Maximum size of a question. A host key in base64 is below 2 KiB, and a prompt is a single line.
const QUESTION_MAX_BYTES: usize = 64 * 1024;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Question {
    /// A prompt for the operator. `ssh` is the pid of the asking process. For a jump host, that differs from
    /// the ssh that dkc started.
    Prompt { text: String, is_confirmation: bool, ssh: u32 },
    /// A message that needs no answer, such as the request to touch a security key.
    Notice { text: String },
    /// A request for the `known_hosts` lines with which ssh may verify the destination's certificate.
    Certificate { fingerprint: String },
    HostKey {
        kind: String,
        fingerprint: String,
        /// The index of the jump host that presents the key, or `None` for the destination.
        jump: Option<usize>,
    },
    /// A request for the ssh arguments that connect through jump host `jump` to `host` and `port`.
    Way { jump: usize, host: String, port: String },
}

/// Returns the value of `-o KnownHostsCommand=` that calls this program.
pub(crate) fn known_hosts_command(program: &Path) -> String {
    format!("{} {HOST_KEY_ARGUMENT} %t %f %K %H", jump::quote_program(program))
}

/// Returns a path to the running executable. If its file was replaced or deleted, returns the `/proc` link,
/// which still works.
pub fn own_program() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(if path.exists() { path } else { PathBuf::from(format!("/proc/{}/exe", std::process::id())) })
}

/// Runs the helper if ssh started this process as one. `main` calls this before it parses any arguments.
pub(crate) fn run_if_helper(arguments: &[OsString]) -> Option<ExitCode> {
    let socket = std::env::var_os(SOCKET_VARIABLE)?;
    let args: Vec<String> =
        arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    if let [word, number, host, port] = args.as_slice()
        && word == jump::PROXY_ARGUMENT
    {
        return Some(exec_proxy(Path::new(&socket), number, host, port));
    }
    Some(match answer_to(&args, Path::new(&socket)) {
        Some(text) => {
            print_answer(&text);
            ExitCode::SUCCESS
        }
        None => ExitCode::FAILURE,
    })
}

/// Prints the answer to standard output, where ssh reads it. Nothing else may be printed there.
fn print_answer(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}");
}

fn answer_to(args: &[String], socket: &Path) -> Option<String> {
    let key = match args {
        [word, key @ ..] if word == HOST_KEY_ARGUMENT => Some((None, key)),
        [word, number, key @ ..] if word == jump::JUMP_KEY_ARGUMENT => {
            Some((Some(number.parse().ok()?), key))
        }
        _ => None,
    };
    if let Some((jump, [kind, fingerprint, key, name])) = key {
        // ssh also calls the helper to learn the preferred order of key types. dkc has no preference.
        if !fingerprint.starts_with("SHA256:") {
            return Some(String::new());
        }
        if kind.ends_with(jump::CERTIFICATE_SUFFIX) {
            let question = Question::Certificate { fingerprint: fingerprint.clone() };
            return if jump.is_some() { Some(String::new()) } else { ask(socket, &question) };
        }
        let question = Question::HostKey { kind: kind.clone(), fingerprint: fingerprint.clone(), jump };
        ask(socket, &question)?;
        // Printing a known_hosts line makes ssh accept the key. Printing nothing makes it refuse the key.
        return Some(format!("{name} {kind} {key}"));
    }
    let kind = std::env::var("SSH_ASKPASS_PROMPT").unwrap_or_default();
    let question = match args {
        [text] if kind == "none" => Question::Notice { text: text.clone() },
        [text] => Question::Prompt {
            text: text.clone(),
            is_confirmation: kind == "confirm",
            ssh: std::os::unix::process::parent_id(),
        },
        _ => return None,
    };
    ask(socket, &question)
}

/// Replaces this process with the ssh that connects through a jump host.
fn exec_proxy(socket: &Path, number: &str, host: &str, port: &str) -> ExitCode {
    let arguments = || -> Option<Vec<String>> {
        let question =
            Question::Way { jump: number.parse().ok()?, host: host.to_owned(), port: port.to_owned() };
        serde_json::from_str(&ask(socket, &question)?).ok()
    };
    let Some(arguments) = arguments() else { return ExitCode::FAILURE };
    let error = std::process::Command::new("ssh").args(arguments).exec();
    eprintln!("cannot start ssh: {error}");
    ExitCode::FAILURE
}

fn ask(socket: &Path, question: &Question) -> Option<String> {
    let mut stream = UnixStream::connect(socket).ok()?;
    let mut line = serde_json::to_string(question).ok()?;
    line.push('\n');
    stream.write_all(line.as_bytes()).ok()?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer).ok()?;
    serde_json::from_str::<Option<String>>(&answer).ok()?
}

/// Runs in the main process and answers the helpers of one login, until the future is dropped.
pub async fn serve(listener: tokio::net::UnixListener, login: Arc<Login>) {
    let mut acceptor = accept::Acceptor::new("askpass socket", accept::PAUSE);
    loop {
        let (stream, _) = acceptor.next(|| listener.accept()).await;
        tokio::spawn(serve_one(stream, login.clone()));
    }
}

async fn serve_one(stream: tokio::net::UnixStream, login: Arc<Login>) -> Option<()> {
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let limited = tokio::io::AsyncReadExt::take(read, QUESTION_MAX_BYTES as u64);
    tokio::io::BufReader::new(limited).read_line(&mut line).await.ok()?;
    let answer = match serde_json::from_str(&line).ok()? {
        Question::Prompt { text, is_confirmation, ssh } if login.is_by_jump_host(ssh) => {
            login.answer_for_jump_host(&text, is_confirmation).await
        }
        Question::Prompt { text, is_confirmation, .. } => login.answer(&text, is_confirmation).await,
        Question::Notice { text } => {
            login.tell(&text);
            None
        }
        Question::Certificate { fingerprint } => Some(login.authorities_for(&fingerprint)),
        Question::HostKey { kind, fingerprint, jump: None } => {
            login.judge_key(&kind, &fingerprint).await.then(String::new)
        }
        Question::HostKey { kind, fingerprint, jump: Some(number) } => {
            login.judge_jump_key(number, &kind, &fingerprint).await.then(String::new)
        }
        Question::Way { jump, host, port } => {
            let program = own_program().ok()?;
            let arguments = login.way().get(jump).map(|hop| {
                let types = hop.own.key_types_option(&login.other_keys(Some(jump)));
                let options = types.into_iter().chain([silence_option(login.patience())]);
                [
                    options.map(|option| format!("-o{option}")).collect(),
                    hop.arguments(&program, jump, (&host, &port), login.is_interactive()),
                ]
                .concat()
            });
            arguments.and_then(|arguments| serde_json::to_string(&arguments).ok())
        }
    };
    let mut line = serde_json::to_string(&answer).ok()?;
    line.push('\n');
    write.write_all(line.as_bytes()).await.ok()
}
