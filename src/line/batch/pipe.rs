//! Reads the commands of a batch from a pipe, in parts that can run before the rest has arrived.
//!
//! A part ends where the writer pauses after a complete command. A script that is written at once, as by
//! `cat`, is therefore one part, and is checked as a whole before it runs.

use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::time::Duration;

use dkc_base::saved_text;
use tokio::sync::mpsc;

use super::is_continued;

/// The silence after which the commands so far run.
const PAUSE: Duration = Duration::from_millis(50);
const PIECE_BYTES: usize = 64 * 1024;

pub(crate) struct Pipe {
    pieces: mpsc::Receiver<std::io::Result<Vec<u8>>>,
    /// The bytes that are in no part yet.
    pending: Vec<u8>,
}

impl Pipe {
    /// Returns `None` if standard input is a file. Otherwise the commands get an empty standard input, so
    /// that none of them reads the lines after it.
    pub(crate) fn of_standard_input() -> Option<Pipe> {
        let mut input = File::from(std::io::stdin().as_fd().try_clone_to_owned().ok()?);
        if input.metadata().ok()?.is_file() {
            return None;
        }
        nix::unistd::dup2_stdin(File::open("/dev/null").ok()?).ok()?;
        let (sender, pieces) = mpsc::channel(1);
        std::thread::spawn(move || {
            loop {
                let mut piece = vec![0; PIECE_BYTES];
                let read = match input.read(&mut piece) {
                    Ok(0) => return,
                    Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                    read => read.map(|count| piece[..count].to_vec()),
                };
                if sender.blocking_send(read).is_err() {
                    return;
                }
            }
        });
        Some(Pipe { pieces, pending: Vec::new() })
    }

    /// Returns the next complete commands, or `None` at the end of the input. Fails for a part of more than
    /// `max_bytes`.
    pub(crate) async fn next(&mut self, max_bytes: usize) -> Result<Option<super::Part>, String> {
        let mut is_paused = self.pending.is_empty();
        loop {
            let piece = if is_paused {
                Ok(self.pieces.recv().await)
            } else {
                tokio::time::timeout(PAUSE, self.pieces.recv()).await
            };
            is_paused = piece.is_err();
            let end = match piece {
                Ok(Some(piece)) => {
                    self.pending.extend(piece.map_err(|error| error.to_string())?);
                    if self.pending.len() > max_bytes {
                        return Err(format!("more than {max_bytes} bytes"));
                    }
                    continue;
                }
                Ok(None) if self.pending.is_empty() => return Ok(None),
                Ok(None) => self.pending.len(),
                Err(_) => complete_bytes(&self.pending),
            };
            if end > 0 {
                return Ok(Some(saved_text::decode(self.pending.drain(..end).as_slice())));
            }
        }
    }
}

/// Returns the length of the lines that have ended, or 0 if the last of them continues a command.
fn complete_bytes(bytes: &[u8]) -> usize {
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let text = String::from_utf8_lossy(&bytes[..end]);
    let is_open = is_continued(text.trim_end_matches(['\r', '\n']));
    // The lines of UTF-16 can be found only after the whole text is converted.
    if is_open || saved_text::is_utf16(bytes) { 0 } else { end }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piped_input_is_split_only_after_a_complete_command() {
        let table: [(&[u8], usize); 6] = [
            (b"a\nb", 2),
            (b"a", 0),
            (b"a \\\r\n", 0),
            (b"a 'b\n", 0),
            (b"a # it's\n", 9),
            (b"\xff\xfea\0\n\0", 0),
        ];
        for (bytes, want) in table {
            assert_eq!(complete_bytes(bytes), want, "{bytes:?}");
        }
    }
}
