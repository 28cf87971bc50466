//! Manages the connection pool and the circuit breaker for one server of an upstream.
//!
//! *Invariant:* a caller waits at most [`IO_TIMEOUT`] for a free connection, and at most that long for its
//! replies. If no connection is idle, it gets that time once more for TLS and once more for the login, where
//! those are configured. While the server keeps failing, callers fail at once. After each pause, one caller
//! may test whether the server is back.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use dkc_base::ids::NodeAddress;
use dkc_cluster::config::UpstreamAccess;
use dkc_net::redis_client::{Stream, next_reply, send};
use dkc_platform::retry::backoff;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::access::open;
use super::dialect::Dialect;

/// The timeout for one round trip to the upstream. Applications wait for it, so it is short.
pub(super) const IO_TIMEOUT: Duration = Duration::from_millis(250);
/// The most concurrent exchanges with one upstream server. An *exchange* sends pipelined requests and reads
/// their replies, on a connection of its own. A further exchange waits for its turn, and fails after
/// [`IO_TIMEOUT`].
pub(super) const EXCHANGES_MAX: usize = 8;
/// The number of consecutive failures at which the circuit breaker opens, so that requests to this server
/// fail at once for a while.
const FAILURES_MAX: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Link {
    pub address: NodeAddress,
    access: UpstreamAccess,
    /// If set, the slave appends a role query (`ROLE`) in this protocol to every group of requests, and fails
    /// the group if the server has become a replica.
    role_check: Option<&'static dyn Dialect>,
    last_connected: Mutex<Option<Instant>>,
    permits: Semaphore,
    idle: Mutex<Vec<Box<dyn Stream>>>,
    breaker: Mutex<Breaker>,
}

/// A circuit breaker with exponential backoff.
#[derive(Default)]
struct Breaker {
    failures: u32,
    /// The breaker is open until this time: requests fail at once, without contacting the server.
    until: Option<Instant>,
    pause: Duration,
    last_error: Option<String>,
}

impl Breaker {
    /// Returns false while the breaker is open. After a pause it lets one caller through to test the server.
    fn allows_call(&mut self, now: Instant) -> bool {
        match self.until {
            Some(until) if now < until => false,
            Some(_) => {
                self.until = Some(now + self.pause);
                true
            }
            None => true,
        }
    }

    fn record_failure(&mut self, now: Instant, reason: String) {
        self.last_error = Some(reason);
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            self.pause = backoff(PAUSE_MIN, self.failures - FAILURES_MAX, PAUSE_MAX);
            self.until = Some(now + self.pause);
        }
    }
}

impl Link {
    pub(crate) fn new(address: NodeAddress, access: UpstreamAccess) -> Link {
        Link {
            access,
            address,
            role_check: None,
            last_connected: Mutex::default(),
            permits: Semaphore::new(EXCHANGES_MAX),
            idle: Mutex::default(),
            breaker: Mutex::default(),
        }
    }

    /// Makes exchanges fail while the upstream server is a Redis replica. A replica answers reads, but can
    /// lack keys.
    pub(crate) fn requiring_primary(self, dialect: &'static dyn Dialect) -> Link {
        Link { role_check: Some(dialect), ..self }
    }

    /// Returns when the newest connection was opened. The server may have restarted just before that.
    pub(crate) fn last_connected(&self) -> Option<Instant> {
        *self.last_connected.lock()
    }

    /// Returns the error of the last exchange, or `None` if it succeeded.
    pub(crate) fn problem(&self) -> Option<String> {
        self.breaker.lock().last_error.clone()
    }

    /// Sends pipelined requests and parses `count` replies with `read`.
    pub(crate) async fn exchange<T>(
        &self,
        sent: &[u8],
        count: usize,
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        {
            let mut breaker = self.breaker.lock();
            if !breaker.allows_call(Instant::now()) {
                return Err(breaker.last_error.clone().unwrap_or_default());
            }
        }
        // A timeout here means that the slave's other requests occupy all connections to this server. The
        // circuit breaker does not count it as a failure of the upstream.
        let permit = tokio::time::timeout(IO_TIMEOUT, self.permits.acquire()).await;
        let _turn = permit.map_err(|_| format!("{EXCHANGES_MAX} other requests are in flight"))?;
        // A new connection needs extra round trips for the TLS handshake and the login.
        let rounds = if self.idle.lock().is_empty() {
            1 + self.access.ca_file.iter().chain(&self.access.password_file).count() as u32
        } else {
            1
        };
        let done = tokio::time::timeout(rounds * IO_TIMEOUT, self.try_exchange(sent, count, read)).await;
        let done = done.unwrap_or_else(|_| Err(format!("no answer within {} ms", IO_TIMEOUT.as_millis())));
        let mut breaker = self.breaker.lock();
        match done {
            Ok(answers) => {
                *breaker = Breaker::default();
                Ok(answers)
            }
            Err(reason) => {
                if breaker.last_error.as_ref() != Some(&reason) {
                    tracing::warn!(upstream = %self.address, why = reason, "upstream failed");
                }
                breaker.record_failure(Instant::now(), reason.clone());
                Err(reason)
            }
        }
    }

    async fn try_exchange<T>(
        &self,
        sent: &[u8],
        count: usize,
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let idle = self.idle.lock().pop();
        if let Some(mut stream) = idle
            && let Ok(answers) = exchange_on(&mut stream, sent, count, &read, self.role_check).await
        {
            self.idle.lock().push(stream);
            return Ok(answers);
        }
        // There was no idle connection, or it has failed, perhaps because the server closed it. Use a new
        // one. Resending is safe, because the requests are idempotent: they read a key or set its whole
        // state.
        let mut stream = open(&self.address, &self.access).await?;
        *self.last_connected.lock() = Some(Instant::now());
        let answers = exchange_on(&mut stream, sent, count, &read, self.role_check).await?;
        self.idle.lock().push(stream);
        Ok(answers)
    }
}

async fn exchange_on<T>(
    stream: &mut Box<dyn Stream>,
    sent: &[u8],
    count: usize,
    read: &impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    role_check: Option<&dyn Dialect>,
) -> Result<Vec<T>, String> {
    let (mut input, mut answers) = (BytesMut::new(), Vec::with_capacity(count));
    let (mut from, mut to) = tokio::io::split(stream);
    let reading = async {
        while answers.len() < count {
            answers.push(next_reply(&mut from, &mut input, read).await?);
        }
        if let Some(dialect) = role_check
            && !next_reply(&mut from, &mut input, &|input| dialect.is_primary(input)).await?
        {
            return Err("it is a replica, not the primary".to_owned());
        }
        Ok(())
    };
    // Write and read concurrently. The server may stop reading a long pipeline until its replies are read.
    let writing = async {
        let mut role = BytesMut::new();
        if let Some(dialect) = role_check {
            dialect.put_role_query(&mut role);
        }
        send(&mut to, Buf::chain(sent, role)).await
    };
    tokio::try_join!(writing, reading)?;
    if input.is_empty() { Ok(answers) } else { Err("it sent more replies than expected".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_upstream_gets_one_attempt_per_backoff_pause() {
        let start = Instant::now();
        let mut breaker = Breaker::default();
        for _ in 0..FAILURES_MAX {
            assert!(breaker.allows_call(start));
            breaker.record_failure(start, "down".into());
        }
        assert!(!breaker.allows_call(start));
        let after = start + PAUSE_MIN;
        assert!(breaker.allows_call(after));
        assert!(!breaker.allows_call(after), "one tries");
        breaker.record_failure(after, "down".into());
        assert!(!breaker.allows_call(after + PAUSE_MIN), "the pause is longer now");
        assert!(breaker.allows_call(after + PAUSE_MIN * 2));
        (0..10).for_each(|_| breaker.record_failure(after, "down".into()));
        assert!(breaker.allows_call(after + PAUSE_MAX));
    }
}
