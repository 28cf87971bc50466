//! Who gets in. The address ends in a secret, which the page trades once for a cookie. Browsers send the
//! cookies of 127.0.0.1 to all its ports, so the cookie is for a path that other programs there cannot guess.
//!
//! *Invariant:* a request with another `Host` or `Origin` gets nothing, whatever cookie it has.

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::http::{Request, Response};

pub struct Access {
    port: u16,
    /// With a slash at both ends.
    root: String,
    secret: Mutex<String>,
    cookie: String,
}

/// 122 bits from the operating system.
fn random() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// In a time that says nothing of either.
fn is_same(given: &str, wanted: &str) -> bool {
    Sha256::digest(given) == Sha256::digest(wanted)
}

impl Access {
    pub fn new(port: u16) -> Access {
        Access {
            port,
            root: format!("/{}/", &random()[16..]),
            secret: random().into(),
            cookie: format!("dkc={}", random()),
        }
    }

    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}{}#{}", self.port, self.root, self.secret.lock())
    }

    /// The path below the root. Any port will do: a forwarded one may have another number.
    pub fn path<'r>(&self, request: &'r Request) -> Result<&'r str, Response> {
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
        let below =
            request.path.split_at_checked(self.root.len()).filter(|(root, _)| is_same(root, &self.root));
        below
            .map(|(_, path)| path)
            .ok_or_else(|| Response::text(404, "open the address that dkc web printed"))
    }

    /// Uses the secret up; `address` has a new one then.
    pub fn enter(&self, given: &str) -> Result<Response, Response> {
        let mut secret = self.secret.lock();
        if !is_same(given, &secret) {
            return Err(unknown());
        }
        *secret = random();
        let cookie = format!("{}; Path={}; HttpOnly; SameSite=Strict", self.cookie, self.root);
        Ok(Response { cookie: Some(cookie), ..Response::json(()) })
    }

    pub fn check_cookie(&self, request: &Request) -> Result<(), Response> {
        let mut cookies = request.header("cookie").unwrap_or_default().split(';');
        cookies.any(|cookie| is_same(cookie.trim(), &self.cookie)).then_some(()).ok_or_else(unknown)
    }
}

fn unknown() -> Response {
    Response::text(401, "An address works once. Open the last one that dkc web printed.")
}
