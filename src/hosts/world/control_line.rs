//! Exchanges one request and one reply on a daemon's control socket, each as a line of JSON. The errors do
//! not name the daemon, so the caller adds that with [`no_daemon`].

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_cluster::control::{CONTROL_LINE_MAX_BYTES, ControlReply, ControlRequest};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use super::WorldError;

pub fn no_daemon(host: &HostAddress, dir: &str, reason: &str) -> WorldError {
    WorldError::NoDaemon { host: host.clone(), dir: dir.into(), reason: reason.into() }
}

pub fn encode(request: &ControlRequest) -> Result<String, String> {
    request.to_json().map(|line| line + "\n").map_err(|error| error.to_string())
}

pub fn decode(line: &str) -> Result<ControlReply, String> {
    if line.is_empty() {
        return Err("connection closed".into());
    }
    ControlReply::from_json(line).map_err(|error| {
        // Valid JSON that this shell cannot interpret comes from a later release.
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(line).is_ok();
        let advice =
            if is_json { "; the node may run a later release, so upgrade dkc on this machine" } else { "" };
        format!("invalid reply: {error}{advice}")
    })
}

/// Sends a line, calls `meanwhile`, and waits for the reply. The time of that call is not limited.
pub async fn exchange(
    stream: &mut BufReader<UnixStream>,
    line: &str,
    limit: Duration,
    meanwhile: impl FnOnce(),
) -> Result<String, String> {
    let (started, mut answer) = (Instant::now(), String::new());
    let too_late = |_| format!("no reply within {} s", limit.as_secs());
    let sent = timeout(limit, stream.get_mut().write_all(line.as_bytes())).await.map_err(too_late)?;
    sent.map_err(|error| describe_error(&error))?;
    let rest = limit.saturating_sub(started.elapsed());
    meanwhile();
    let read = timeout(rest, stream.take(CONTROL_LINE_MAX_BYTES as u64).read_line(&mut answer)).await;
    read.map_err(too_late)?.map_err(|error| describe_error(&error))?;
    Ok(answer)
}

/// Describes an I/O error. A forwarded socket always opens, so a missing daemon shows up as a broken or reset
/// connection.
fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        BrokenPipe | ConnectionReset => "nothing listens on its control socket".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_of_a_later_release_advises_an_upgrade() {
        let later =
            r#"{"exported":{"records":[{"key":{"text":"k"},"type":"graph","value":[]}],"next":null}}"#;
        assert!(decode(later).unwrap_err().ends_with("upgrade dkc on this machine"));
        assert!(!decode("{]").unwrap_err().contains("upgrade"));
    }
}
