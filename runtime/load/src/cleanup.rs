//! Records which keys a benchmark writes, and deletes them afterwards.

use std::io::{self, Write as _};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::protocol::Protocol;

const KEYS_AT_ONCE: usize = 1024;

/// A bitmap with one bit for each key.
pub(crate) struct WrittenKeys(Vec<AtomicU64>);

impl WrittenKeys {
    /// Creates a bitmap for the key numbers below `keys`. With 0, no keys are recorded.
    pub(crate) fn below(keys: u64) -> Self {
        WrittenKeys((0..keys.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }

    pub(crate) fn note(&self, key: u64) {
        if let Some(bits) = self.0.get((key / 64) as usize) {
            bits.fetch_or(1 << (key % 64), Relaxed);
        }
    }

    pub(crate) async fn remove(&self, target: &str, protocol: Protocol, timeout: Duration) -> io::Result<()> {
        let mut stream = BufReader::new(TcpStream::connect(target).await?);
        let verb = if protocol == Protocol::Memcache { "delete" } else { "DEL" };
        let (mut requests, mut count) = (Vec::new(), 0);
        for (at, bits) in self.0.iter().enumerate() {
            let mut bits = bits.load(Relaxed);
            while bits != 0 {
                write!(requests, "{verb} bench:{}\r\n", at * 64 + bits.trailing_zeros() as usize)?;
                (bits, count) = (bits & (bits - 1), count + 1);
            }
            if count < KEYS_AT_ONCE && at + 1 < self.0.len() {
                continue;
            }
            stream.write_all(&std::mem::take(&mut requests)).await?;
            for _ in 0..std::mem::take(&mut count) {
                let mut reply = String::new();
                tokio::time::timeout(timeout, stream.read_line(&mut reply)).await??;
                if !["DELETED", "NOT_FOUND", ":1", ":0"].contains(&reply.trim_end()) {
                    return Err(io::Error::other(format!("unexpected reply '{}'", reply.trim_end())));
                }
            }
        }
        Ok(())
    }
}
