//! Serves the dkc executable over HTTP/1.1 to a peer without a certificate.
//!
//! A new machine has only `curl` or `openssl`, so this is how it gets the program. The peer can fetch one
//! file, under a path that cannot be guessed.
//!
//! *Invariant:* until its path has been read, the peer occupies a handshake slot like any unauthenticated
//! peer. After that it counts towards `DOWNLOADS_MAX` and is disconnected if it stalls for `STALL_MAX`.
//!
//! *Invariant:* only the path of the request reaches a caller, and a response reveals nothing but the file.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;

use crate::http::{HeadError, RequestHead};
use crate::tls::TlsError;

/// The maximum number of concurrent downloads. Further peers get status 503 and should retry.
const DOWNLOADS_MAX: usize = 4;
/// How long a peer may take to read the next `PIECE_BYTES`.
const STALL_MAX: Duration = Duration::from_secs(120);
const PIECE_BYTES: u64 = 64 * 1024;
/// The maximum size of a request head. `curl` sends fewer than 200 bytes.
const HEAD_MAX_BYTES: usize = 2048;
/// The `Retry-After` value of a 503 response, in seconds.
const TRY_AGAIN_S: u32 = 2;

/// A file to send.
pub struct Download {
    pub file: File,
    pub bytes: u64,
}

/// Limits the number of concurrent downloads of a listener.
#[derive(Clone)]
pub(super) struct Downloads(Arc<Semaphore>);

impl Default for Downloads {
    fn default() -> Downloads {
        Downloads(Arc::new(Semaphore::new(DOWNLOADS_MAX)))
    }
}

impl Downloads {
    /// Sends the file that `download` yields. Responds with 404 if there is none, and with 503 if too many
    /// downloads are running.
    pub(crate) async fn serve(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        download: impl Future<Output = Option<Download>>,
    ) -> std::io::Result<()> {
        let Ok(_turn) = self.0.try_acquire() else {
            let head = format!("HTTP/1.1 503 Service Unavailable\r\nRetry-After: {TRY_AGAIN_S}\r\n");
            return refuse(&mut stream, &head).await;
        };
        match download.await {
            Some(download) => send(&mut stream, download).await,
            None => refuse(&mut stream, "HTTP/1.1 404 Not Found\r\n").await,
        }
    }
}

async fn unless_stalled<T>(step: impl Future<Output = std::io::Result<T>>) -> std::io::Result<T> {
    let stalled = |_| Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the peer has stopped reading"));
    tokio::time::timeout(STALL_MAX, step).await.unwrap_or_else(stalled)
}

async fn refuse(stream: &mut (impl AsyncWrite + Unpin), head: &str) -> std::io::Result<()> {
    let head = format!("{head}Content-Length: 0\r\nConnection: close\r\n\r\n");
    unless_stalled(stream.write_all(head.as_bytes())).await?;
    unless_stalled(stream.shutdown()).await
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), download: Download) -> std::io::Result<()> {
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        download.bytes
    );
    unless_stalled(stream.write_all(head.as_bytes())).await?;
    let mut file = tokio::fs::File::from_std(download.file).take(download.bytes);
    while unless_stalled(tokio::io::copy(&mut (&mut file).take(PIECE_BYTES), stream)).await? > 0 {}
    unless_stalled(stream.shutdown()).await
}

/// Reads the head of a GET request and returns the requested path.
pub(super) async fn read_path(stream: &mut (impl AsyncRead + Unpin)) -> Result<String, TlsError> {
    let failed = |reason: &str| TlsError::Handshake(format!("newcomer: {reason}"));
    match RequestHead::read(stream, HEAD_MAX_BYTES).await {
        Ok(head) if head.method == "GET" => Ok(head.target),
        Ok(_) | Err(HeadError::Malformed(_)) => Err(failed("not a GET of HTTP/1.1")),
        Err(error) => Err(failed(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn check(head: &[u8], want: Option<&str>) {
        assert_eq!(run(read_path(&mut &*head)).ok().as_deref(), want, "{}", String::from_utf8_lossy(head));
    }

    #[test]
    fn only_a_valid_http_get_request_yields_a_path() {
        check(b"GET /dkc/1/2 HTTP/1.1\r\nHost: dkc\r\n\r\n", Some("/dkc/1/2"));
        check(b"GET /dkc HTTP/1.0\r\n\r\n", Some("/dkc"));
        check(b"POST /dkc HTTP/1.1\r\n\r\n", None);
        check(b"GET /dkc HTTP/2\r\n\r\n", None);
        check(b"GET / dkc HTTP/1.1\r\n\r\n", None);
        check(b"GET\r\n\r\n", None);
        check(b"\xff\xfe /dkc HTTP/1.1\r\n\r\n", None);
        check(b"\r\n\r\n", None);
    }

    fn run<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime")
            .block_on(future)
    }

    #[test]
    fn an_endless_request_head_is_read_only_up_to_the_limit() {
        let long = vec![b'x'; 3 * HEAD_MAX_BYTES];
        let mut rest = long.as_slice();
        let error = run(read_path(&mut rest)).expect_err("too long");
        assert!(error.to_string().contains("without end"), "{error}");
        assert_eq!(rest.len(), long.len() - HEAD_MAX_BYTES, "no more of it is read");
        assert!(run(read_path(&mut &b"GET / HTTP/1.1\r\n"[..])).is_err(), "cut");
    }

    async fn response_for(downloads: &Downloads, file: Option<&[u8]>) -> String {
        let mut answer = Vec::new();
        let download = file.map(|content| {
            let mut file = tempfile::tempfile().expect("a file");
            file.write_all(content).expect("written");
            std::io::Seek::rewind(&mut file).expect("rewound");
            Download { file, bytes: content.len() as u64 }
        });
        downloads.serve(&mut answer, async { download }).await.expect("sent");
        String::from_utf8(answer).expect("text")
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_ends_only_when_its_peer_stalls() {
        for (pause, is_complete) in [(STALL_MAX / 3, true), (STALL_MAX * 2, false)] {
            let (file, bytes) = (tempfile::tempfile().expect("a file"), 20 * PIECE_BYTES);
            file.set_len(bytes).expect("extended");
            let (stream, mut peer) = tokio::io::duplex(PIECE_BYTES as usize);
            let read_slowly = async {
                while peer.read(&mut vec![0; PIECE_BYTES as usize]).await.expect("read") > 0 {
                    tokio::time::sleep(pause).await;
                }
            };
            let downloads = Downloads::default();
            let sending = downloads.serve(stream, async { Some(Download { file, bytes }) });
            assert_eq!(tokio::join!(sending, read_slowly).0.is_ok(), is_complete);
        }
    }

    #[test]
    fn a_file_is_sent_completely_and_clients_past_the_limit_are_asked_to_retry() {
        run(async {
            let downloads = Downloads::default();
            let sent = response_for(&downloads, Some(b"the program")).await;
            assert!(
                sent.starts_with("HTTP/1.1 200 OK\r\n") && sent.ends_with("\r\n\r\nthe program"),
                "{sent}"
            );
            assert!(sent.contains("Content-Length: 11\r\n"), "{sent}");
            assert!(response_for(&downloads, None).await.starts_with("HTTP/1.1 404 "));
            let permits = downloads.0.acquire_many(DOWNLOADS_MAX as u32).await.expect("open");
            assert!(response_for(&downloads, Some(b"x")).await.starts_with("HTTP/1.1 503 "));
            drop(permits);
            assert!(response_for(&downloads, Some(b"x")).await.ends_with("\r\n\r\nx"));
        });
    }
}
