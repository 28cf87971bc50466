//! Decides whether a failed S3 request is retried, and how long to wait first. The classes of errors and the
//! exponential backoff with jitter follow the AWS SDKs. dkc makes more attempts than they do, because one
//! failed request ends a whole backup.

use std::io;
use std::time::{Duration, Instant};

use dkc_platform::retry::backoff;

/// The pause doubles up to this limit. It also limits `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// No attempt starts later than this after the first failure. The servers keep the snapshot of an idle backup
/// for ten minutes, so a backup that gives up can still be resumed.
const RETRY_TIME_MAX: Duration = Duration::from_secs(180);

const THROTTLING_CODES: [&str; 8] = [
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "RequestThrottled",
    "RequestLimitExceeded",
    "BandwidthLimitExceeded",
    "TooManyRequests",
    "TooManyRequestsException",
];
/// Codes that are worth a retry although they come with a status of 4xx.
const TRANSIENT_CODES: [&str; 7] = [
    "ConditionalRequestConflict",
    "RequestTimeout",
    "RequestTimeoutException",
    "PriorRequestNotComplete",
    "OperationAborted",
    "IncompleteBody",
    "BadDigest",
];
/// Codes that no retry changes, even if they come inside a response with status 200.
const PERMANENT_CODES: [&str; 5] =
    ["NoSuchUpload", "InvalidPart", "InvalidPartOrder", "EntityTooSmall", "AccessDenied"];

/// Codes with which a policy, or a lock of Cloudflare R2 or Google Cloud Storage, forbids a request.
pub(crate) const REFUSAL_CODES: [&str; 4] =
    ["AccessDenied", "ObjectLockedByBucketPolicy", "RetentionPolicyNotMet", "ObjectUnderActiveHold"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    Permanent,
    Transient,
    Throttled,
}

impl FailureKind {
    /// Classifies an error response. S3 reports an error with status 200 if it had already sent the status.
    pub(crate) fn of_response(status: u16, code: &str) -> FailureKind {
        match status {
            _ if PERMANENT_CODES.contains(&code) => FailureKind::Permanent,
            _ if THROTTLING_CODES.contains(&code) => FailureKind::Throttled,
            _ if TRANSIENT_CODES.contains(&code) => FailureKind::Transient,
            429 | 503 => FailureKind::Throttled,
            501 => FailureKind::Permanent,
            200 | 408 | 500..=599 => FailureKind::Transient,
            _ => FailureKind::Permanent,
        }
    }
}

/// A failed attempt at a request.
#[derive(Debug)]
pub struct Failure {
    pub kind: FailureKind,
    /// S3's error code, or empty.
    pub code: String,
    pub message: String,
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub fn new(kind: FailureKind, message: impl ToString) -> Failure {
        Failure { kind, code: String::new(), message: message.to_string(), retry_after: None }
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        match failure.code.as_str() {
            "InvalidObjectState" => io::Error::other(crate::Archived(failure.message)),
            code if REFUSAL_CODES.contains(&code) => io::Error::other(crate::Refused(failure.message)),
            _ => io::Error::other(failure.message),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryPolicy {
    pub attempts_max: u32,
    /// The longest pause before the second attempt.
    pub first_pause: Duration,
    /// The longest pause before the second attempt if the server asks the client to slow down.
    pub first_throttled_pause: Duration,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            attempts_max: 10,
            first_pause: Duration::from_millis(200),
            first_throttled_pause: Duration::from_secs(1),
        }
    }
}

impl RetryPolicy {
    pub(crate) fn at_most(self, attempts: u32) -> RetryPolicy {
        RetryPolicy { attempts_max: self.attempts_max.min(attempts), ..self }
    }

    /// The pause after `attempts` failed attempts, or `None` to give up. `jitter` is between 0 and 1. It
    /// varies only the upper half of the pause, so that the retries always cover a known time.
    fn pause(&self, failure: &Failure, attempts: u32, elapsed: Duration, jitter: f64) -> Option<Duration> {
        let first = match failure.kind {
            FailureKind::Permanent => return None,
            FailureKind::Transient => self.first_pause,
            FailureKind::Throttled => self.first_throttled_pause,
        };
        let longest = backoff(first, attempts - 1, PAUSE_MAX);
        let requested = failure.retry_after.unwrap_or_default().min(PAUSE_MAX);
        let pause = longest.mul_f64((1.0 + jitter) / 2.0).max(requested);
        (attempts < self.attempts_max && elapsed + pause <= RETRY_TIME_MAX).then_some(pause)
    }
}

/// Counts the failures of one request.
#[derive(Default)]
pub(crate) struct Backoff {
    attempts: u32,
    first_failure: Option<Instant>,
}

impl Backoff {
    /// Sleeps until the next attempt is due, or returns the failure if there will be no further attempt.
    pub(crate) fn wait(&mut self, policy: RetryPolicy, mut failure: Failure) -> Result<(), Failure> {
        self.attempts += 1;
        let elapsed = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        let jitter = f64::from(dkc_platform::random::unique_u64() as u8) / f64::from(u8::MAX);
        let Some(pause) = policy.pause(&failure, self.attempts, elapsed, jitter) else {
            if self.attempts > 1 {
                failure.message += &format!(", after {} attempts", self.attempts);
            }
            return Err(failure);
        };
        std::thread::sleep(pause);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The manual states these times.
    #[test]
    fn retry_pauses_add_up_to_the_documented_times() {
        let policy = RetryPolicy::default();
        let seconds = |kind: FailureKind, jitter: f64| {
            let pause = |attempts| policy.pause(&Failure::new(kind, ""), attempts, Duration::ZERO, jitter);
            (1..).map_while(pause).sum::<Duration>().as_secs()
        };
        assert_eq!([0.0, 1.0].map(|jitter| seconds(FailureKind::Throttled, jitter)), [55, 111]);
        assert_eq!([0.0, 1.0].map(|jitter| seconds(FailureKind::Transient, jitter)), [32, 65]);
        assert_eq!(seconds(FailureKind::Permanent, 1.0), 0);

        let throttled_for = |seconds| Failure {
            retry_after: Some(Duration::from_secs(seconds)),
            ..Failure::new(FailureKind::Throttled, "")
        };
        assert_eq!(policy.pause(&throttled_for(7), 1, Duration::ZERO, 0.0), Some(Duration::from_secs(7)));
        assert_eq!(policy.pause(&throttled_for(u64::MAX), 1, Duration::ZERO, 0.0), Some(PAUSE_MAX));
        assert_eq!(policy.pause(&throttled_for(0), 1, RETRY_TIME_MAX, 0.0), None);
        let many_attempts = RetryPolicy { attempts_max: 100, ..policy };
        assert_eq!(many_attempts.pause(&throttled_for(0), 99, Duration::ZERO, 1.0), Some(PAUSE_MAX));
    }
}
