//! Serves a node's metrics to Prometheus over HTTP, on 127.0.0.1 only. Each connection carries one request,
//! and the only path is `/metrics`.
//!
//! *Invariant:* the port serves only metrics, which contain no keys or values. Its memory use is bounded for
//! any input.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::{NodeConfig, Parameters};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_net::http::{HeadError, RequestHead};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

use crate::control::Handler;

/// The limit on concurrent requests. Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 4;
/// A longer request head is refused.
const HEAD_MAX_BYTES: usize = 8 * 1024;
/// The timeout for reading a request and writing its response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed bind or accept.
const PAUSE: Duration = Duration::from_secs(10);

/// Serves metrics on the configured port, and moves to the new port when a reload changes it. `port_of`
/// selects the role's port parameter.
pub async fn serve(
    mut config: watch::Receiver<Arc<NodeConfig>>,
    port_of: fn(&Parameters) -> u16,
    handler: Arc<dyn Handler>,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let port = port_of(&config.borrow().parameters);
        tokio::select! {
            () = serve_at(port, &permits, &handler) => return,
            other = config.wait_for(|config| port_of(&config.parameters) != port) => {
                if other.is_err() {
                    return;
                }
            }
        }
    }
}

/// Serves on `port`, or waits forever if it is 0. Binding is retried, because a busy metrics port must not
/// stop the node.
async fn serve_at(port: u16, permits: &Arc<Semaphore>, handler: &Arc<dyn Handler>) {
    if port == 0 {
        return std::future::pending().await;
    }
    let listener = bind(port).await;
    tracing::info!(port, "metrics on 127.0.0.1");
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let handler = handler.clone();
                dkc_platform::task::spawn(async move {
                    // Errors are ignored. A client that disconnected or was too slow can retry.
                    let _ = tokio::time::timeout(TIMEOUT, answer(stream, &*handler)).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "metrics port accept failed");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn bind(port: u16) -> TcpListener {
    let mut is_told = false;
    loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => return listener,
            Err(error) if !is_told => {
                tracing::warn!(port, %error, "no metrics over HTTP: cannot listen; trying again");
                is_told = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn answer<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    handler: &dyn Handler,
) -> std::io::Result<()> {
    // A client may close its side of the connection instead of sending the empty line that ends an HTTP
    // request head, so append that line.
    let request = (&mut stream).chain(&b"\r\n\r\n"[..]);
    let (status, body) = match check_request(RequestHead::read(request, HEAD_MAX_BYTES).await) {
        Ok(()) => match handler.handle(ControlRequest::Metrics).await {
            ControlReply::Text(text) => ("200 OK", text),
            _ => ("500 Internal Server Error", "no metrics\n".into()),
        },
        Err(status) => (status, "GET /metrics\n".into()),
    };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

/// Accepts `GET /metrics`. For any other request, the error is the status of the response.
fn check_request(head: Result<RequestHead, HeadError>) -> Result<(), &'static str> {
    match head {
        Err(HeadError::TooLarge) => Err("431 Request Header Fields Too Large"),
        Err(_) => Err("400 Bad Request"),
        Ok(head) if head.method != "GET" => Err("405 Method Not Allowed"),
        Ok(head) if head.target.split('?').next() == Some("/metrics") => Ok(()),
        Ok(_) => Err("404 Not Found"),
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;

    struct Said;
    impl Handler for Said {
        fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
            assert_eq!(request, ControlRequest::Metrics);
            Box::pin(async { ControlReply::Text("dkc_uptime_seconds 7\n".into()) })
        }
    }

    async fn check(request: &[u8], want_status: &str, want_body: &str) {
        let (mut client, server) = tokio::io::duplex(HEAD_MAX_BYTES * 4);
        client.write_all(request).await.unwrap();
        // Signal the end of the stream, so that an unterminated request does not block.
        client.shutdown().await.unwrap();
        answer(server, &Said).await.unwrap();
        let mut said = String::new();
        client.read_to_string(&mut said).await.unwrap();
        assert!(said.starts_with(&format!("HTTP/1.1 {want_status}\r\n")), "{said}");
        let (head, body) = said.split_once("\r\n\r\n").unwrap();
        assert_eq!(body, want_body);
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{head}");
    }

    #[tokio::test]
    async fn it_answers_one_path_and_refuses_the_rest() {
        let said = "dkc_uptime_seconds 7\n";
        check(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n", "200 OK", said).await;
        check(b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", "200 OK", said).await;
        check(b"GET /metrics HTTP/1.0\n", "200 OK", said).await;
        let usage = "GET /metrics\n";
        check(b"GET / HTTP/1.1\r\n\r\n", "404 Not Found", usage).await;
        check(b"POST /metrics HTTP/1.1\r\n\r\n", "405 Method Not Allowed", usage).await;
        check(b"get k\r\n\r\n", "400 Bad Request", usage).await;
        check(b"", "400 Bad Request", usage).await;
        let endless = [b"GET /metrics HTTP/1.1\r\nX: ".to_vec(), vec![b'x'; HEAD_MAX_BYTES]].concat();
        check(&endless, "431 Request Header Fields Too Large", usage).await;
    }
}
