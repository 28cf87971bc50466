//! Exchanges one request and one reply on a daemon's control socket, each as a line of JSON. The errors do
//! not name the daemon, so the caller adds that with [`no_daemon`].

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_cluster::control::{CONTROL_LINE_MAX_BYTES, ControlReply, ControlRequest};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::HostError;

const WRITE_SLICE_BYTES: usize = 64 * 1024;

pub(crate) fn no_daemon(host: &HostAddress, dir: &str, reason: &str) -> HostError {
    HostError::NoDaemon { host: host.clone(), dir: dir.into(), reason: reason.into() }
}

pub(crate) fn encode(request: &ControlRequest) -> Result<String, String> {
    request.to_json().map(|line| line + "\n").map_err(|error| error.to_string())
}

pub(crate) fn decode(line: &str) -> Result<ControlReply, String> {
    if line.trim_start_matches(' ').is_empty() {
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

/// Sends a line, calls `meanwhile`, and waits for the reply. It fails only if no data moves for `patience`.
pub(crate) async fn exchange(
    stream: &mut BufReader<UnixStream>,
    line: &str,
    patience: Duration,
    meanwhile: impl FnOnce(),
) -> Result<String, String> {
    let too_late = |_| format!("no reply within {} s", patience.as_secs());
    for slice in line.as_bytes().chunks(WRITE_SLICE_BYTES) {
        let sent = timeout(patience, stream.get_mut().write_all(slice)).await.map_err(too_late)?;
        sent.map_err(|error| describe_error(&error))?;
    }
    meanwhile();
    let (mut answer, mut stream) = (Vec::new(), stream.take(CONTROL_LINE_MAX_BYTES as u64));
    loop {
        let arrived = timeout(patience, stream.fill_buf()).await.map_err(too_late)?;
        let mut arrived = arrived.map_err(|error| describe_error(&error))?;
        let count = std::io::BufRead::read_until(&mut arrived, b'\n', &mut answer).expect("it is in memory");
        stream.consume(count);
        if count == 0 || answer.ends_with(b"\n") {
            return String::from_utf8(answer).map_err(|error| error.to_string());
        }
    }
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

    #[tokio::test(start_paused = true)]
    async fn a_slow_reply_is_awaited_until_it_stalls() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let (mut near, patience) = (BufReader::new(near), Duration::from_secs(60));
        let trickle = async {
            for byte in b"slow\nstal" {
                // Short steps let the socket's events arrive before the paused clock jumps.
                for _ in 0..40 {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                far.write_all(&[*byte]).await.unwrap();
            }
        };
        let ask = async {
            [
                exchange(&mut near, "a\n", patience, || ()).await,
                exchange(&mut near, "b\n", patience, || ()).await,
            ]
        };
        let (replies, ()) = tokio::join!(ask, trickle);
        assert_eq!(replies, [Ok("slow\n".into()), Err("no reply within 60 s".into())]);
    }

    #[test]
    fn a_reply_of_a_later_release_advises_an_upgrade() {
        let later =
            r#"{"exported":{"records":[{"key":{"text":"k"},"type":"graph","value":[]}],"next":null}}"#;
        assert!(decode(later).unwrap_err().ends_with("upgrade dkc on this machine"));
        assert!(!decode("{]").unwrap_err().contains("upgrade"));
    }
}
