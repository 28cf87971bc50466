//! Sends one command as `redis-cli` does, with the options that health checks use.
//!
//! *Invariant:* as in `redis-cli`, an error reply gives the status 0 unless `-e` is given. Many checks send
//! `PING` without the password, and rely on that.

use std::time::Duration;

use dkc_archive::from_redis::SourceUrl;
use dkc_base::ids::NodeAddress;
use dkc_net::redis_client::{self, Stream};
use tokio::io::AsyncReadExt;

use super::Finished;
use crate::commands::data::redis::reply::{Parser, Reply};

const USAGE: &str = "This is dkc in place of redis-cli. It sends one command.\n\
    Usage: redis-cli [-h HOST] [-p PORT] [-u URL] [-a PASSWORD] [--user USER] [-n DATABASE] [-t SECONDS] [-e] \
    [--raw | --no-raw] COMMAND [ARGUMENT...]";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default, PartialEq)]
struct Call {
    host: String,
    port: u16,
    user: Option<String>,
    password: Option<String>,
    database: Option<String>,
    connect_timeout: Option<Duration>,
    fails_on_error: bool,
    is_raw: bool,
    command: Vec<String>,
}

impl Call {
    fn parse(words: &[String], is_raw: bool) -> Result<Call, String> {
        let password = std::env::var("REDISCLI_AUTH").or_else(|_| std::env::var("VALKEYCLI_AUTH")).ok();
        let mut call = Call { host: "127.0.0.1".into(), port: 6379, password, is_raw, ..Call::default() };
        let mut words = words.iter().cloned().peekable();
        while let Some(option) = words.next_if(|word| word.starts_with('-')) {
            let mut value = || words.next().ok_or(format!("{option} needs a value."));
            match option.as_str() {
                "-h" => call.host = value()?,
                "-p" => call.port = value()?.parse().map_err(|_| "-p needs a port.")?,
                "-u" => {
                    call.set_url(&value()?).ok_or("-u needs a URL such as redis://:PASSWORD@HOST:PORT/0.")?
                }
                "-a" | "--pass" => call.password = Some(value()?),
                "--user" => call.user = Some(value()?),
                "-n" => call.database = Some(value()?),
                "-t" => {
                    let seconds = value()?.parse().ok().and_then(|it| Duration::try_from_secs_f64(it).ok());
                    call.connect_timeout = Some(seconds.ok_or("-t needs a number of seconds.")?);
                }
                "-e" => call.fails_on_error = true,
                "--raw" | "--no-raw" => call.is_raw = option == "--raw",
                "--no-auth-warning" | "-c" | "-2" | "-4" => {}
                _ => return Err(format!("The option {option} is not supported.")),
            }
        }
        call.command = words.collect();
        if call.command.is_empty() { Err("A command is missing.".into()) } else { Ok(call) }
    }

    fn set_url(&mut self, text: &str) -> Option<()> {
        let url = text.parse::<SourceUrl>().ok().filter(|url| !url.has_tls)?;
        let [NodeAddress { host, port }] = &url.addresses[..] else { return None };
        (self.host, self.port, self.user) = (host.to_string(), *port, url.user);
        self.password = url.password.or(self.password.take());
        self.database = url.database.map(|number| number.to_string());
        Some(())
    }

    async fn send(&self) -> Result<Reply, String> {
        let host = self.host.parse().map_err(|_| format!("{} is no host.", self.host))?;
        let address = NodeAddress { host, port: self.port };
        let timeout = self.connect_timeout.filter(|it| !it.is_zero()).unwrap_or(CONNECT_TIMEOUT);
        let connected = tokio::time::timeout(timeout, redis_client::connect(&address, None)).await;
        let mut stream = connected
            .unwrap_or_else(|_| Err("timed out".into()))
            .map_err(|reason| format!("Could not connect to Redis at {address}: {reason}"))?;
        if let Some(password) = &self.password {
            let login =
                Vec::from_iter(["AUTH"].into_iter().chain(self.user.as_deref()).chain([&password[..]]));
            if let Reply::Error(reason) = exchange(&mut stream, &login).await? {
                eprintln!("AUTH failed: {reason}");
            }
        }
        if let Some(database) = self.database.as_deref().filter(|number| *number != "0")
            && let Reply::Error(reason) = exchange(&mut stream, &["SELECT", database]).await?
        {
            return Err(format!("SELECT {database} failed: {reason}"));
        }
        exchange(&mut stream, &Vec::from_iter(self.command.iter().map(String::as_str))).await
    }
}

async fn exchange(stream: &mut Box<dyn Stream>, words: &[&str]) -> Result<Reply, String> {
    let words = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
    redis_client::send(stream, dkc_resp::command(&words)).await?;
    let (mut parser, mut buffer) = (Parser::default(), vec![0; 16 * 1024]);
    loop {
        match stream.read(&mut buffer).await.map_err(|error| format!("Error: {error}"))? {
            0 => return Err("Error: Server closed the connection".into()),
            bytes => parser.push(&buffer[..bytes]),
        }
        if let Some(reply) = parser.next()? {
            return Ok(reply);
        }
    }
}

pub(super) fn run(words: &[String], is_on_terminal: bool) -> Finished {
    let call = match Call::parse(words, !is_on_terminal) {
        Ok(call) => call,
        Err(reason) => return Finished::failure(1, &format!("{reason}\n{USAGE}")),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(|error| error.to_string()).and_then(|runtime| runtime.block_on(call.send())) {
        Ok(Reply::Error(reason)) if call.fails_on_error => Finished::failure(1, &reason),
        Ok(reply) => {
            Finished { output: if call.is_raw { reply.raw() } else { reply.text().into() }, status: 0 }
        }
        Err(reason) => Finished::failure(1, &reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Call, String> {
        Call::parse(&Vec::from_iter(line.split(' ').map(String::from)), true)
    }

    #[test]
    fn a_url_equals_its_options_and_the_command_ends_the_options() {
        let by_options = parse("-h ::1 -p 7 --user u -a p@ss -n 2 incrby n -1").unwrap();
        assert_eq!(parse("-u redis://u:p%40ss@[::1]:7/2 incrby n -1").as_ref(), Ok(&by_options));
        assert_eq!(by_options.command, ["incrby", "n", "-1"]);
        assert_eq!(parse("-u redis://secret@db ping"), parse("-h db --pass secret ping"));
        for line in ["--raw", "-a", "--tls ping", "-u rediss://db ping", "-p x ping"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
