//! Tells an SSH control master to exit. `ssh -O exit` does the same, but costs a process, and the `openssh`
//! crate cannot end a master that still has open channels.
//!
//! OpenSSH describes the protocol in `PROTOCOL.mux`. A packet is its length followed by 32-bit words.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::ssh_options::MASTER_TIMEOUT;

const HELLO: u32 = 0x0000_0001;
const PROTOCOL_VERSION: u32 = 4;
const TERMINATE: u32 = 0x1000_0005;
const REQUEST_ID: u32 = 1;

/// Ends the master that listens on this socket, if there is one.
pub(crate) async fn terminate(master: &Path) {
    let master = master.to_owned();
    // An error is normal here, because a master may exit before it sends its reply.
    let _ = tokio::task::spawn_blocking(move || send_terminate(&master)).await;
}

fn send_terminate(master: &Path) -> io::Result<()> {
    let mut stream = UnixStream::connect(master)?;
    stream.set_read_timeout(Some(MASTER_TIMEOUT))?;
    for words in [[HELLO, PROTOCOL_VERSION], [TERMINATE, REQUEST_ID]] {
        let packet = [size_of_val(&words) as u32, words[0], words[1]];
        stream.write_all(packet.map(u32::to_be_bytes).as_flattened())?;
        skip_packet(&mut stream)?;
    }
    Ok(())
}

fn skip_packet(stream: &mut UnixStream) -> io::Result<()> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    io::copy(&mut stream.take(u32::from_be_bytes(length).into()), &mut io::sink()).map(drop)
}
