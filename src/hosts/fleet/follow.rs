//! Streams the output of a long-running script on a host, line by line.
//!
//! *Invariant:* the script ends when its standard input closes, so a lost connection leaves nothing running
//! on the host.
//!
//! *Invariant:* the memory for one line is bounded.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};

use super::{Host, HostError, Script};

/// Length at which an unfinished line is delivered as a piece of its own.
pub const LINE_MAX_BYTES: usize = 64 * 1024;
/// Maximum run time of a followed script. After that, the host ends the script.
pub(crate) const FOLLOW_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// A callback that receives each line without its newline.
pub type OnLine<'a> = &'a (dyn Fn(&str) + Send + Sync);

impl Host {
    /// Runs the script and returns its exit status. Dropping the future closes the script's input, which ends
    /// it.
    pub async fn follow(&self, script: Script<'_>, on_line: OnLine<'_>) -> Result<i32, HostError> {
        match self {
            Host::Ssh(host) => host.follow(script, on_line).await,
            Host::Local(host) => host.follow(script, on_line).await,
        }
    }
}

/// Passes each line of the pipe to `on_line`, until end of file.
pub(super) async fn read_lines(
    pipe: Option<impl AsyncRead + Unpin>,
    on_line: OnLine<'_>,
) -> std::io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    let mut kept: Vec<u8> = Vec::new();
    let mut piece = vec![0; LINE_MAX_BYTES];
    loop {
        let count = pipe.read(&mut piece).await?;
        kept.extend_from_slice(&piece[..count]);
        while let Some(end) = kept.iter().position(|byte| *byte == b'\n') {
            on_line(&String::from_utf8_lossy(&kept[..end]));
            kept.drain(..=end);
        }
        if count == 0 || kept.len() >= LINE_MAX_BYTES {
            if !kept.is_empty() {
                on_line(&String::from_utf8_lossy(&kept));
            }
            kept.clear();
        }
        if count == 0 {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::hosts::fleet::Input;
    use crate::hosts::fleet::local::LocalHost;

    #[tokio::test]
    async fn lines_arrive_unchanged_and_long_ones_in_pieces() {
        let long = "x".repeat(LINE_MAX_BYTES + 3);
        let text = format!("one\n\ntwo\n{long}\nlast");
        let seen = Mutex::new(Vec::new());
        read_lines(Some(text.as_bytes()), &|line| seen.lock().push(line.to_owned())).await.unwrap();
        let seen = seen.into_inner();
        assert_eq!(seen[..3], ["one", "", "two"]);
        assert_eq!(seen[3..seen.len() - 1].concat(), long);
        assert!(seen.iter().all(|line| line.len() < 2 * LINE_MAX_BYTES));
        assert_eq!(seen.last().unwrap(), "last");
    }

    #[tokio::test]
    async fn remote_log_tail_ends_when_the_shell_disconnects() {
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("gone").display().to_string();
        let host = Host::Local(LocalHost::new("127.0.0.1".parse().unwrap()).into());
        let script = Script {
            what: "follow",
            text: r#"echo begun; cat >/dev/null; echo "ended" > "$1""#,
            arguments: &[&gone],
            input: Input::Nothing,
            limit: FOLLOW_LIMIT,
        };
        let has_started = tokio::sync::Notify::new();
        let on_line = |_: &str| has_started.notify_one();
        tokio::select! {
            ended = host.follow(script, &on_line) => panic!("it ended: {ended:?}"),
            () = has_started.notified() => {}
        }
        let is_gone = async {
            while !std::path::Path::new(&gone).exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), is_gone).await.expect("it ends with its input");
    }
}
