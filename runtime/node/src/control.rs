//! Serves the control socket of a node, a Unix socket that by default only the node's user can open.
//!
//! A line that begins with `{` is a JSON request and gets one line of JSON in reply. Any other line is a
//! *word*, which is a text command of CHMPX, a predecessor of dkc. After its text reply to a word, the node
//! closes the connection, so that `nc -U` exits.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dkc_cluster::control::{CONTROL_LINE_MAX_BYTES, Cause, ControlReply, ControlRequest};
use dkc_platform::durable_file::create_private_directory;
use dkc_platform::{accept, unix_socket};
use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;

/// The limit on concurrent connections, which bounds memory use. Operators and the shell need only a few.
const CONNECTIONS_MAX: usize = 32;
/// Idle timeout of a connection.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Answers control requests. Implemented by the server role and by the slave role.
pub trait Handler: Send + Sync + 'static {
    fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply>;
}

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("{0}: another process answers on this control socket; is the node already running?")]
    InUse(PathBuf),
    #[error("{path}: cannot open the control socket: {source}")]
    Open { path: PathBuf, source: io::Error },
}

/// The mode of a directory that is set up for a group: setgid, and readable but not writable by the group.
const OPEN_TO_GROUP: u32 = 0o2750;
const MODE_BITS: u32 = 0o7777;

/// Opens the socket. A stale socket file is removed only if no process answers on it. If the socket's
/// directory has mode 2750, the directory's group can connect. Otherwise the directory is set to mode 0700,
/// and only the node's user can connect.
pub fn open(path: &Path) -> Result<UnixListener, ControlError> {
    let fail = |source| ControlError::Open { path: path.to_owned(), source };
    let mut mode = 0o600;
    if let Some(folder) = path.parent() {
        create_private_directory(folder).map_err(fail)?;
        let present = fs::metadata(folder).map_err(fail)?.permissions().mode();
        if present & MODE_BITS == OPEN_TO_GROUP {
            mode = 0o660;
        } else {
            fs::set_permissions(folder, fs::Permissions::from_mode(0o700)).map_err(fail)?;
        }
    }
    unix_socket::bind(path, mode).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => ControlError::InUse(path.to_owned()),
        _ => fail(error),
    })
}

/// Accepts connections and answers their requests until the task is dropped.
pub async fn serve(listener: UnixListener, handler: Arc<dyn Handler>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut acceptor = accept::Acceptor::new("control socket", accept::PAUSE);
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let (stream, _) = acceptor.next(|| listener.accept()).await;
        let handler = handler.clone();
        dkc_platform::task::spawn(async move {
            if let Err(error) = serve_connection(stream, &*handler).await {
                tracing::debug!(%error, "control connection ended");
            }
            drop(permit);
        });
    }
}

/// Answers the requests of one connection in order.
async fn serve_connection(stream: UnixStream, handler: &dyn Handler) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut reader = BufReader::new(read);
    loop {
        let line = match tokio::time::timeout(IDLE_MAX, read_line(&mut reader)).await {
            Ok(line) => line?,
            Err(_) => return Ok(()),
        };
        let Some(line) = line else { return Ok(()) };
        if line.trim().is_empty() {
            continue;
        }
        if !line.trim_start().starts_with('{') {
            let text = answer_control_word(&line, handler).await;
            write.write_all(text.as_bytes()).await?;
            return write.shutdown().await;
        }
        let mut json = answer_json(&line, handler).await;
        json.push(b'\n');
        write.write_all(&json).await?;
    }
}

/// Returns the next line without its terminator, or `None` at the end of the stream.
async fn read_line(reader: &mut (impl AsyncBufReadExt + Unpin)) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let count = reader.take(CONTROL_LINE_MAX_BYTES as u64 + 1).read_until(b'\n', &mut line).await?;
    if count == 0 {
        return Ok(None);
    }
    if line.len() > CONTROL_LINE_MAX_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a line longer than the protocol allows"));
    }
    let line = String::from_utf8(line).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    Ok(Some(line.trim_end_matches(['\n', '\r']).to_owned()))
}

async fn answer_control_word(line: &str, handler: &dyn Handler) -> String {
    let mut text = match handler.handle(ControlRequest::Word { line: line.trim().to_owned() }).await {
        ControlReply::Text(text) => text,
        ControlReply::Error { message, .. } => message,
        other => format!("ERROR: unexpected reply: {other:?}"),
    };
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

async fn answer_json(line: &str, handler: &dyn Handler) -> Vec<u8> {
    let reply = match ControlRequest::from_json(line) {
        Ok(request) => handler.handle(request).await,
        Err(e) => ControlReply::refusal_for(Cause::UnknownRequest, format!("invalid request: {e}")),
    };
    reply.to_json().unwrap_or_else(|e| format!("{{\"error\":{{\"message\":\"{e}\"}}}}")).into_bytes()
}

/// Builds the reply to a request to reload the certificates.
pub fn reloaded(outcome: Result<bool, dkc_net::TlsError>) -> ControlReply {
    match outcome {
        Ok(_) => ControlReply::Ok,
        Err(error) => {
            ControlReply::refusal(format!("certificates not reloaded, keeping the ones in use: {error}"))
        }
    }
}

/// Sends one line to the control socket at `path` and returns the whole reply. This blocks, and `timeout`
/// applies to each read from the socket.
pub fn ask(path: &Path, line: &str, timeout: Duration) -> io::Result<String> {
    use std::io::{BufRead, Read, Write};
    let mut stream = std::os::unix::net::UnixStream::connect(unix_socket::ShortPath::of(path)?.path())?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut answer = String::new();
    if line.trim_start().starts_with('{') {
        std::io::BufReader::new(stream).read_line(&mut answer)?;
    } else {
        stream.read_to_string(&mut answer)?;
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Echo;
    impl Handler for Echo {
        fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
            Box::pin(async move {
                match request {
                    ControlRequest::Word { line } => ControlReply::Text(format!("said {line}")),
                    _ => ControlReply::Ok,
                }
            })
        }
    }

    async fn check(line: &str, want: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("run/control.sock");
        let server = tokio::spawn(serve(open(&path).expect("the socket opens"), Arc::new(Echo)));
        let request_line = line.to_owned();
        let answer =
            tokio::task::spawn_blocking(move || ask(&path, &request_line, Duration::from_secs(10))).await;
        let answer = answer.expect("no panic").expect("an answer");
        assert!(answer.starts_with(want) && answer.ends_with('\n'), "{answer}");
        server.abort();
    }

    #[tokio::test]
    async fn control_words_get_text_and_json_requests_get_one_line_of_json() {
        check("VERSION", "said VERSION\n").await;
        check(r#"{"do":"prepare_stop"}"#, "\"ok\"\n").await;
        check(r#"{"do":"dance"}"#, r#"{"error":{"message":"invalid request: unknown variant `dance`"#).await;
    }

    #[tokio::test]
    async fn a_stale_socket_is_removed_and_one_in_use_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("control.sock");
        dkc_platform::unix_socket::abandon(open(&path).expect("opens the first time"));
        assert!(path.exists(), "dropping a listener leaves the file");
        let live = open(&path).expect("the left-over is replaced");
        assert!(matches!(open(&path), Err(ControlError::InUse(_))));
        assert_eq!(fs::metadata(&path).expect("the socket").permissions().mode() & 0o777, 0o600);
        drop(live);
    }

    #[tokio::test]
    async fn a_socket_is_open_to_a_group_only_where_its_directory_was_made_for_one() {
        for (mode, want) in [(0o700, 0o600), (0o750, 0o600), (0o2770, 0o600), (0o2750, 0o660)] {
            let folder = tempfile::tempdir().expect("a folder");
            fs::set_permissions(folder.path(), fs::Permissions::from_mode(mode)).expect("is mine");
            let path = folder.path().join("control.sock");
            let _listener = open(&path).expect("opens");
            let mode_of =
                |path: &Path| fs::metadata(path).expect("is there").permissions().mode() & MODE_BITS;
            assert_eq!(mode_of(&path), want, "{mode:o}");
            assert_eq!(mode_of(folder.path()), if want == 0o660 { OPEN_TO_GROUP } else { 0o700 }, "{mode:o}");
        }
    }
}
