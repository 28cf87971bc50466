//! Asks an SSH control master whether it is alive, or tells it to exit. `ssh -O` does the same, but costs a
//! process for each request, and the `openssh` crate cannot end a master that still has open channels.
//!
//! OpenSSH describes the protocol in `PROTOCOL.mux`. A packet is its length followed by 32-bit words.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::ssh_options::MASTER_LIMIT;

const HELLO: u32 = 0x0000_0001;
const PROTOCOL_VERSION: u32 = 4;
const REQUEST_ID: u32 = 1;

#[derive(Debug, Clone, Copy)]
pub enum MuxRequest {
    AliveCheck,
    Terminate,
}

impl MuxRequest {
    /// Returns the packet types of the request and of the reply that confirms it.
    fn packet_types(self) -> (u32, u32) {
        match self {
            MuxRequest::AliveCheck => (0x1000_0004, 0x8000_0005),
            MuxRequest::Terminate => (0x1000_0005, 0x8000_0001),
        }
    }
}

/// Sends a request to the master with this socket, and returns whether the master confirmed it. A master may
/// exit before it confirms [`MuxRequest::Terminate`].
pub async fn ask(master: &Path, request: MuxRequest) -> bool {
    let master = master.to_owned();
    tokio::task::spawn_blocking(move || ask_blocking(&master, request)).await.unwrap_or(false)
}

pub fn ask_blocking(master: &Path, request: MuxRequest) -> bool {
    let (asked, confirmed) = request.packet_types();
    exchange(master, asked).is_ok_and(|reply| reply == confirmed)
}

/// Returns the packet type of the reply.
fn exchange(master: &Path, packet_type: u32) -> io::Result<u32> {
    let mut stream = UnixStream::connect(master)?;
    stream.set_read_timeout(Some(MASTER_LIMIT))?;
    let mut send_and_receive = |words: [u32; 2]| {
        stream.write_all(
            [size_of_val(&words) as u32, words[0], words[1]].map(u32::to_be_bytes).as_flattened(),
        )?;
        read_packet_type(&mut stream)
    };
    send_and_receive([HELLO, PROTOCOL_VERSION])?;
    send_and_receive([packet_type, REQUEST_ID])
}

/// Reads one packet, and discards everything but its type.
fn read_packet_type(stream: &mut UnixStream) -> io::Result<u32> {
    let mut word = [0; 4];
    stream.read_exact(&mut word)?;
    let mut packet = stream.take(u32::from_be_bytes(word).into());
    packet.read_exact(&mut word)?;
    io::copy(&mut packet, &mut io::sink())?;
    Ok(u32::from_be_bytes(word))
}
