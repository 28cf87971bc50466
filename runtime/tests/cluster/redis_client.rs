//! A Redis client with a slave of its own, for tests that do not know the length of an answer in advance.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use dkc_cluster::config::Protocol;

use crate::lab::{Lab, Server, TIMEOUT};
use crate::slave::Application;

pub struct Client {
    _slave: Server,
    stream: BufReader<TcpStream>,
}

impl Client {
    pub fn of(lab: &Lab) -> Client {
        let (slave, listen) =
            lab.slave_of(Protocol::Redis, |parameters| parameters.request_deadline_ms = 30_000, None);
        let stream = TcpStream::connect(listen).expect("the slave listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Client { _slave: slave, stream: BufReader::new(stream) }
    }

    /// Opens another connection to the slave.
    pub fn connect(&self) -> Application {
        Application::connect(&self.stream.get_ref().peer_addr().expect("it is connected").to_string())
    }

    /// Sends an inline command that must succeed, and returns the bytes of its answer.
    pub fn run(&mut self, command: &str) -> Vec<u8> {
        self.stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).expect("sent");
        let (mut answer, mut missing) = (Vec::new(), 1);
        while missing > 0 {
            let mut line = String::new();
            self.stream.read_line(&mut line).expect("an answer");
            assert!(!line.is_empty() && !line.starts_with('-'), "{command:.80}: {line}");
            answer.extend(line.bytes());
            missing -= 1;
            match (&line[..1], line[1..].trim_end().parse::<u64>()) {
                ("*", Ok(count)) => missing += count,
                ("$", Ok(bytes)) => {
                    self.stream.by_ref().take(bytes + 2).read_to_end(&mut answer).expect("a string");
                }
                _ => {}
            }
        }
        answer
    }
}
