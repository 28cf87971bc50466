//! Runs the `credential_process` of an AWS profile and caches its keys until shortly before they expire.
//!
//! *Invariant:* no message contains the program's arguments or its standard output, which hold secrets.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

use dkc_inventory::calendar;
use dkc_platform::retry::Retry;
use parking_lot::Mutex;
use rusty_s3::Credentials;
use serde_json::Value;

const RUN_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
const OUTPUT_MAX_BYTES: u64 = 64 * 1024;
/// Keys are renewed this long before they expire, or after half of their life if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// Keys without an expiration are cached for this time, so that an open prompt notices a rotation.
const DEFAULT_TTL: Duration = Duration::from_secs(3600);

struct CachedKeys {
    credentials: Credentials,
    renew_at: SystemTime,
    expires_at: SystemTime,
}

/// The cached keys of each command line. One dkc command opens a bucket many times, and the program may be
/// slow or ask for a code.
static CACHE: Mutex<BTreeMap<String, CachedKeys>> = Mutex::new(BTreeMap::new());

/// Returns the keys to sign with at `now`. If a renewal fails, the old keys are used until they expire.
pub(crate) fn credentials(command: &str, now: SystemTime) -> Result<Credentials, String> {
    cached(command, now, &|| fetch(command, now))
}

/// Like [`credentials`], for any source of keys. `fetch` returns new keys and their expiry.
pub(super) fn cached(
    source: &str,
    now: SystemTime,
    fetch: &dyn Fn() -> Result<(Credentials, SystemTime), String>,
) -> Result<Credentials, String> {
    let mut cache = CACHE.lock();
    if let Some(cached) = cache.get(source).filter(|cached| now < cached.renew_at) {
        return Ok(cached.credentials.clone());
    }
    let (credentials, expires_at) = match (fetch(), cache.get(source)) {
        (Ok(fresh), _) => fresh,
        (Err(_), Some(old)) if now < old.expires_at => (old.credentials.clone(), old.expires_at),
        (Err(reason), _) => return Err(reason),
    };
    let ttl = expires_at.duration_since(now).unwrap_or_default();
    let renew_at = expires_at - RENEWAL_MARGIN.min(ttl / 2);
    cache.insert(source.into(), CachedKeys { credentials: credentials.clone(), renew_at, expires_at });
    Ok(credentials)
}

/// Returns new keys, and whether they expire.
pub(super) fn fetch_once(command: &str) -> Result<(Credentials, bool), String> {
    let now = SystemTime::now();
    fetch(command, now).map(|(keys, expires_at)| (keys, expires_at != now + DEFAULT_TTL))
}

fn fetch(command: &str, now: SystemTime) -> Result<(Credentials, SystemTime), String> {
    let args = shlex::split(command).ok_or("credential_process has an unclosed quote")?;
    let (program, arguments) = args.split_first().ok_or("credential_process names no program")?;
    let keys = run(program, arguments, RUN_TIMEOUT).and_then(|output| parse(&output, now));
    keys.map_err(|reason| format!("credential_process {program} {reason}"))
}

/// Returns the standard output of a successful run.
fn run(program: &str, arguments: &[String], limit: Duration) -> Result<Vec<u8>, String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("did not start: {error}"))?;
    let deadline = Instant::now() + limit;
    let (stdout, stderr) = (read_in_background(child.stdout.take()), read_in_background(child.stderr.take()));
    let collect = |output: mpsc::Receiver<Vec<u8>>| {
        output.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
    };
    let (Some(status), Some(output)) = (wait_or_kill(&mut child, limit), collect(stdout)) else {
        return Err(format!("did not finish within {}", dkc_base::units::format_time(limit)));
    };
    if output.len() as u64 > OUTPUT_MAX_BYTES {
        return Err(format!("printed more than {OUTPUT_MAX_BYTES} bytes"));
    }
    if status.success() {
        return Ok(output);
    }
    let errors = String::from_utf8_lossy(&collect(stderr).unwrap_or_default()).into_owned();
    let reason = errors.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no message");
    Err(format!("failed ({status}): {}", reason.trim()))
}

fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        // Output that a read error cuts short is refused by the parser.
        let _ = pipe.map(|pipe| pipe.take(OUTPUT_MAX_BYTES + 1).read_to_end(&mut bytes));
        let _ = sender.send(bytes);
    });
    receiver
}

fn wait_or_kill(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let status = Retry::within(limit, EXIT_POLL_INTERVAL)
        .run_blocking(|| child.try_wait().ok().flatten(), Option::is_none);
    if status.is_none() {
        let _ = child.kill();
        let _ = child.wait();
    }
    status
}

fn parse(output: &[u8], now: SystemTime) -> Result<(Credentials, SystemTime), String> {
    let document: Value = serde_json::from_slice(output).map_err(|_| "did not print JSON")?;
    if document["Version"] != 1 {
        return Err("did not print \"Version\": 1".into());
    }
    let text = |name: &str| document[name].as_str().filter(|text| !text.is_empty());
    let required = |name: &str| text(name).ok_or_else(|| format!("did not print {name}"));
    let (key, secret) = (required("AccessKeyId")?, required("SecretAccessKey")?);
    let credentials = match text("SessionToken") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    };
    let Some(expiration) = text("Expiration") else { return Ok((credentials, now + DEFAULT_TTL)) };
    let expires_at = calendar::parse(expiration)
        .map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
        .ok_or("printed an Expiration that is not a time such as 2030-01-31T12:00:00Z")?;
    if expires_at <= now {
        return Err(format!("printed keys that expired at {expiration}"));
    }
    Ok((credentials, expires_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_cached_and_renewed_before_they_expire() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("my keys");
        let print = |key: &str, expiration: &str| {
            let keys = serde_json::json!({
                "Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "SessionToken": "t",
                "Expiration": expiration,
            });
            std::fs::write(&file, keys.to_string()).unwrap();
        };
        let command = format!("cat '{}'", file.display());
        let at =
            |minutes: u64| credentials(&command, SystemTime::UNIX_EPOCH + Duration::from_secs(60 * minutes));
        let keys = |key: &str| Ok(Credentials::new_with_token(key, "s", "t"));
        print("first", "1970-01-01T01:00:00Z");
        assert_eq!(at(0), keys("first"));
        print("second", "1970-01-01T03:00:00+01:00");
        assert_eq!(at(54), keys("first"));
        assert_eq!(at(56), keys("second"));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(at(119), keys("second"), "the renewal failed, but the keys are still valid");
        assert!(at(120).unwrap_err().starts_with("credential_process cat failed"));
    }

    #[test]
    fn a_failure_names_its_cause_and_no_secret() {
        let keys = r#""Version": 1, "AccessKeyId": "k", "SecretAccessKey": "SECRET""#;
        for (command, cause) in [
            ("/nonexistent SECRET".to_owned(), "did not start"),
            ("echo 'SECRET".into(), "unclosed quote"),
            ("echo SECRET".into(), "did not print JSON"),
            ("yes SECRET".into(), "printed more than"),
            ("sh -c 'echo SECRET; echo log in first >&2; exit 3'".into(), "3): log in first"),
            (r#"echo '{"Version": 2}'"#.into(), "Version"),
            (r#"echo '{"Version": 1, "SecretAccessKey": "SECRET"}'"#.into(), "AccessKeyId"),
            (format!(r#"echo '{{{keys}, "Expiration": "soon"}}'"#), "not a time"),
            (format!(r#"echo '{{{keys}, "Expiration": "2001-01-01T00:00:00Z"}}'"#), "expired at"),
        ] {
            let error = credentials(&command, SystemTime::now()).unwrap_err();
            assert!(error.contains(cause) && !error.contains("SECRET"), "{command}: {error}");
        }
        let hanging = run("sleep", &["600".into()], Duration::from_millis(50));
        assert_eq!(hanging.unwrap_err(), "did not finish within 50ms");
    }
}
