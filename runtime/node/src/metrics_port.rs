//! Serves a node's metrics to Prometheus at `/metrics`. A server also lists the ring's servers for
//! Prometheus's service discovery. Each connection carries one request. On loopback the port speaks plain
//! HTTP. On other addresses it needs TLS and a bearer token, unless `metrics_protection` is off.
//!
//! *Invariant:* the port serves no keys or values. Its memory use is bounded for any input.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::{NodeConfig, Parameters, PasswordHash, Role};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::scrape_targets::{DISCOVERY_PATH, discovery_text};
use dkc_net::http::{HeadError, RequestHead};
use dkc_net::{Handshakes, Tls};
use dkc_platform::{accept, worker};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::control::Handler;

/// The limit on open connections that have not sent a valid request. A further connection closes the oldest
/// one from the address that has the most, so idle connections cannot lock Prometheus out.
const IDLE_CLIENTS_MAX: usize = 32;
/// The limit on responses that are being built or sent.
const RESPONSES_MAX: usize = 4;
/// A longer request head is refused.
const HEAD_MAX_BYTES: usize = 8 * 1024;
/// The timeout for reading a request and writing its response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed bind or accept.
const PAUSE: Duration = Duration::from_secs(10);
const UNAUTHORIZED: &str = "401 Unauthorized";
const NOT_FOUND: &str = "404 Not Found";
const OK: &str = "200 OK";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Page {
    Metrics,
    Servers,
}

/// The settings of an open metrics port.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Settings {
    address: SocketAddr,
    token: Option<PasswordHash>,
}

/// The parts of a node that answer a request.
struct Responder {
    handler: Arc<dyn Handler>,
    tls: Option<Arc<Tls>>,
    responses: Semaphore,
    /// `None` on a slave, which offers no service discovery.
    server_config: Option<watch::Receiver<Arc<NodeConfig>>>,
}

/// Serves metrics as configured, and follows the changes of a reload. `port_of` selects the role's port
/// parameter.
pub async fn serve(
    mut config: watch::Receiver<Arc<NodeConfig>>,
    port_of: fn(&Parameters) -> u16,
    handler: Arc<dyn Handler>,
    tls: Option<Arc<Tls>>,
) {
    let has_tls = tls.is_some();
    let is_server = matches!(config.borrow().role, Role::Server(_));
    let server_config = is_server.then(|| config.clone());
    let responder =
        Arc::new(Responder { handler, tls, server_config, responses: Semaphore::new(RESPONSES_MAX) });
    let settings_in = |config: &NodeConfig| {
        let (access, port) = (config.parameters.metrics_access().ok()?, port_of(&config.parameters));
        let is_open = port != 0 && (has_tls || access.token.is_none());
        is_open.then_some(Settings { address: (access.address, port).into(), token: access.token })
    };
    loop {
        let settings = settings_in(&config.borrow());
        tokio::select! {
            () = serve_at(settings, &responder) => return,
            other = config.wait_for(|config| settings_in(config) != settings) => {
                if other.is_err() {
                    return;
                }
            }
        }
    }
}

/// Serves with these settings, or waits forever without any. Binding is retried, because a busy metrics port
/// must not stop the node.
async fn serve_at(settings: Option<Settings>, responder: &Arc<Responder>) {
    let Some(Settings { address, token }) = settings else {
        return worker::idle(std::future::pending()).await;
    };
    let listener = bind(address).await;
    tracing::info!(%address, is_protected = token.is_some(), "serving metrics");
    let (waiting, mut connections) = (Handshakes::default(), JoinSet::new());
    let mut acceptor = accept::Acceptor::new("metrics port", PAUSE);
    loop {
        let (stream, peer) = acceptor.next(|| listener.accept()).await;
        while connections.try_join_next().is_some() {}
        let (place, eviction) = waiting.begin_stranger(peer.ip(), IDLE_CLIENTS_MAX);
        let responder = responder.clone();
        connections.spawn(dkc_platform::task::of_this_node(async move {
            // Errors are ignored. A client that disconnected or was too slow can retry.
            tokio::select! {
                _ = tokio::time::timeout(TIMEOUT, responder.serve(stream, token, move || drop(place))) => {}
                () = eviction.evicted() => {}
            }
        }));
    }
}

async fn bind(address: SocketAddr) -> TcpListener {
    let mut is_logged = false;
    loop {
        let error = match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => error,
        };
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(%address, %error, "cannot listen on the metrics port; trying again");
        }
        worker::record_error(format_args!("cannot listen on {address}: {error}"));
        worker::sleep(PAUSE).await;
    }
}

impl Responder {
    /// Returns the status and the body of a response.
    async fn page(&self, page: Page) -> (&'static str, String) {
        match (page, &self.server_config) {
            (Page::Metrics, _) => match self.handler.handle(ControlRequest::Metrics).await {
                ControlReply::Text(text) => (OK, text),
                _ => ("500 Internal Server Error", "no metrics\n".into()),
            },
            (Page::Servers, Some(config)) => match self.handler.handle(ControlRequest::Ring).await {
                ControlReply::Ring(Some(ring)) => (OK, discovery_text(&config.borrow(), &ring)),
                // After an error Prometheus keeps its targets, whereas an empty list would remove them.
                _ => ("503 Service Unavailable", "this server does not know the ring yet\n".into()),
            },
            (Page::Servers, None) => (NOT_FOUND, "only a server lists the servers\n".into()),
        }
    }

    async fn serve(
        &self,
        stream: TcpStream,
        token: Option<PasswordHash>,
        on_valid_request: impl FnOnce(),
    ) -> std::io::Result<()> {
        match token.and(self.tls.as_ref()) {
            Some(tls) => answer(tls.acceptor().accept(stream).await?, self, token, on_valid_request).await,
            None => answer(stream, self, token, on_valid_request).await,
        }
    }
}

async fn answer<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    responder: &Responder,
    token: Option<PasswordHash>,
    on_valid_request: impl FnOnce(),
) -> std::io::Result<()> {
    // A client may close its side of the connection instead of sending the empty line that ends an HTTP
    // request head, so append that line.
    let request = (&mut stream).chain(&b"\r\n\r\n"[..]);
    let checked = check_request(RequestHead::read(request, HEAD_MAX_BYTES).await, token);
    let _turn = match checked {
        Ok(_) => responder.responses.acquire().await.ok(),
        Err(_) => None,
    };
    let (status, body) = match checked {
        Ok(page) => {
            on_valid_request();
            responder.page(page).await
        }
        Err(UNAUTHORIZED) => (UNAUTHORIZED, "the bearer token is missing or wrong\n".into()),
        Err(status) => (status, "GET /metrics\n".into()),
    };
    let length = body.len();
    let content_type = match (checked, status) {
        (Ok(Page::Servers), OK) => "application/json",
        _ => "text/plain; version=0.0.4; charset=utf-8",
    };
    let challenge = if status == UNAUTHORIZED { "WWW-Authenticate: Bearer\r\n" } else { "" };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n{challenge}\
         Content-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

fn has_token(head: &RequestHead, token: PasswordHash) -> bool {
    let credentials = head.headers.get("authorization").and_then(|value| value.split_once(' '));
    credentials.is_some_and(|(scheme, text)| {
        scheme.eq_ignore_ascii_case("bearer") && token.is_of(text.trim().as_bytes())
    })
}

/// Accepts a `GET` of a page with the right token, if one is needed. For any other request, the error is the
/// status of the response.
fn check_request(
    head: Result<RequestHead, HeadError>,
    token: Option<PasswordHash>,
) -> Result<Page, &'static str> {
    match head {
        Err(HeadError::TooLarge) => Err("431 Request Header Fields Too Large"),
        Err(_) => Err("400 Bad Request"),
        Ok(head) if token.is_some_and(|token| !has_token(&head, token)) => Err(UNAUTHORIZED),
        Ok(head) if head.method != "GET" => Err("405 Method Not Allowed"),
        Ok(head) => match head.target.split('?').next() {
            Some("/metrics") => Ok(Page::Metrics),
            Some(DISCOVERY_PATH) => Ok(Page::Servers),
            _ => Err(NOT_FOUND),
        },
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;

    struct FixedHandler;
    impl Handler for FixedHandler {
        fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
            assert_eq!(request, ControlRequest::Metrics);
            Box::pin(async { ControlReply::Text("dkc_uptime_seconds 7\n".into()) })
        }
    }

    async fn check(request: &[u8], want_status: &str, want_body: &str) {
        check_with(None, request, want_status, want_body).await;
    }

    async fn check_with(token: Option<PasswordHash>, request: &[u8], want_status: &str, want_body: &str) {
        let (mut client, server) = tokio::io::duplex(HEAD_MAX_BYTES * 4);
        client.write_all(request).await.unwrap();
        // Signal the end of the stream, so that an unterminated request does not block.
        client.shutdown().await.unwrap();
        let responder = Responder {
            handler: Arc::new(FixedHandler),
            tls: None,
            server_config: None,
            responses: Semaphore::new(1),
        };
        answer(server, &responder, token, || {}).await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {want_status}\r\n")), "{response}");
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert_eq!(body, want_body);
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{head}");
    }

    #[tokio::test]
    async fn a_protected_port_needs_the_bearer_token() {
        let token = Some(PasswordHash::of(b"secret"));
        let request = |header: &str| format!("GET /metrics HTTP/1.1\r\n{header}\r\n\r\n").into_bytes();
        check_with(token, &request("authorization: bearer secret"), "200 OK", "dkc_uptime_seconds 7\n").await;
        for invalid in
            ["X: y", "Authorization: Bearer secre", "Authorization: Basic secret", "Authorization: secret"]
        {
            check_with(token, &request(invalid), UNAUTHORIZED, "the bearer token is missing or wrong\n")
                .await;
        }
    }

    #[tokio::test]
    async fn the_port_serves_one_path_and_refuses_others() {
        let response = "dkc_uptime_seconds 7\n";
        check(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n", "200 OK", response).await;
        check(b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", "200 OK", response).await;
        check(b"GET /metrics HTTP/1.0\n", "200 OK", response).await;
        check(b"GET /servers HTTP/1.1\r\n\r\n", NOT_FOUND, "only a server lists the servers\n").await;
        let usage = "GET /metrics\n";
        check(b"GET / HTTP/1.1\r\n\r\n", "404 Not Found", usage).await;
        check(b"POST /metrics HTTP/1.1\r\n\r\n", "405 Method Not Allowed", usage).await;
        check(b"get k\r\n\r\n", "400 Bad Request", usage).await;
        check(b"", "400 Bad Request", usage).await;
        let endless = [b"GET /metrics HTTP/1.1\r\nX: ".to_vec(), vec![b'x'; HEAD_MAX_BYTES]].concat();
        check(&endless, "431 Request Header Fields Too Large", usage).await;
    }
}
