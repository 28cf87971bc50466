//! Authenticates browsers. The printed URL ends in a one-time secret, which the page exchanges for a cookie.
//!
//! Browsers send the cookies of 127.0.0.1 to all of its ports. The cookie is therefore limited to a random
//! path, which other local servers cannot guess.
//!
//! *Invariant:* a request with a foreign `Host` or `Origin` header is refused, even if it has the cookie.

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::http::{Request, Response};

pub(crate) struct Access {
    port: u16,
    /// The random path prefix of all URLs, with a slash at both ends.
    root: String,
    secret: Mutex<String>,
    cookie: String,
}

/// Returns a string with 122 random bits from the operating system.
fn random_secret() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// Compares two strings by their digests, so that the timing reveals nothing about a secret.
fn is_same_secret(given: &str, wanted: &str) -> bool {
    Sha256::digest(given) == Sha256::digest(wanted)
}

impl Access {
    pub(crate) fn new(port: u16) -> Access {
        Access {
            port,
            root: format!("/{}/", &random_secret()[16..]),
            secret: random_secret().into(),
            cookie: format!("dkc={}", random_secret()),
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("http://127.0.0.1:{}{}#{}", self.port, self.root, self.secret.lock())
    }

    /// Checks `Host`, `Origin` and the path prefix, and returns the rest of the path. Any port is accepted,
    /// because a forwarded port may have another number.
    pub(crate) fn path<'r>(&self, request: &'r Request) -> Result<&'r str, Response> {
        let host = request.header("host").unwrap_or_default();
        let name = host
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map_or(host, |(name, _)| name);
        if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
            return Err(Response::text(403, "the page answers to 127.0.0.1 and localhost only"));
        }
        if request
            .header("origin")
            .map_or(request.method != "GET", |origin| origin != format!("http://{host}"))
        {
            return Err(Response::text(403, "the request comes from another page"));
        }
        let below = request
            .path
            .split_at_checked(self.root.len())
            .filter(|(root, _)| is_same_secret(root, &self.root));
        below
            .map(|(_, path)| path)
            .ok_or_else(|| Response::text(404, "open the address that dkc web printed"))
    }

    /// Exchanges the one-time secret for the cookie. Afterwards [`Access::address`] contains a new secret.
    pub(crate) fn enter(&self, given: &str) -> Result<Response, Response> {
        let mut secret = self.secret.lock();
        if !is_same_secret(given, &secret) {
            return Err(unauthorized_response());
        }
        *secret = random_secret();
        let cookie = format!("{}; Path={}; HttpOnly; SameSite=Strict", self.cookie, self.root);
        Ok(Response { cookie: Some(cookie), ..Response::json(()) })
    }

    pub(crate) fn check_cookie(&self, request: &Request) -> Result<(), Response> {
        let mut cookies = request.header("cookie").unwrap_or_default().split(';');
        cookies
            .any(|cookie| is_same_secret(cookie.trim(), &self.cookie))
            .then_some(())
            .ok_or_else(unauthorized_response)
    }
}

fn unauthorized_response() -> Response {
    Response::text(401, "An address works once. Open the last one that dkc web printed.")
}
