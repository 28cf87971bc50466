//! Commands about the connection and the server, sent by clients when they connect and by operators.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_core::ids::Namespace;
use dkc_core::kv::operation::{Act, KeyAct};
use dkc_core::kv::{Operation, Operations, Value};
use dkc_core::resp::{COMMANDS, CommandInfo, ConnectionCommand, Version, matches, named, time, write_error};

use super::statistics::name_in_info;
use super::{REDIS_VERSION, Resp, as_command};
use crate::clock;
use crate::resident::resident_bytes;
use crate::router::RouteError;
use crate::slave::admission::USER;
use crate::slave::databases::{DATABASES, namespace_of};
use crate::slave::keys::soon;
use crate::slave::output::Output;

const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> \
    option can be used to authenticate the client and select the RESP protocol version at the same time";

fn text(text: impl Into<String>) -> Value {
    Value::Text(Bytes::from(text.into()))
}

fn word(word: &'static str) -> Value {
    Value::Word(Bytes::from_static(word.as_bytes()))
}

impl Resp {
    pub(super) async fn connection(&mut self, command: ConnectionCommand, output: &mut Output) {
        let words = &command.words;
        let told = match command.name {
            "hello" => self.hello(words),
            "auth" => self.auth(words).map(|()| Value::OKAY),
            "select" => self.select(&words[0]).await,
            "client|id" => Ok(Value::Integer(self.number as i64)),
            "client|getname" if self.name.is_empty() => Ok(Value::Nil),
            "client|getname" => Ok(Value::Text(self.name.clone())),
            "client|setname" => client_name(&words[0]).map(|name| {
                self.name = name;
                Value::OKAY
            }),
            "client|info" | "client|list" => Ok(text(self.client_line())),
            "client|setinfo" => Ok(Value::OKAY),
            "command|count" => Ok(Value::count(COMMANDS.len())),
            "command" | "command|info" => Ok(command_info(words)),
            "command|list" => Ok(Value::Array(COMMANDS.iter().map(|command| text(command.name)).collect())),
            "command|docs" => Ok(command_docs(words)),
            "config|get" => Ok(self.config_get(words)),
            "config|set" => self.config_set(words),
            "config|resetstat" => {
                self.service.reset_shown_counts();
                Ok(Value::OKAY)
            }
            "time" => Ok(time(clock::now_ms())),
            "script|load" | "script|exists" | "script|flush" => self.service.common.scripts.answer(&command),
            _ => Ok(text(self.info(words).await)),
        };
        match told {
            Ok(value) => self.write(&value, output),
            Err(why) => write_error(output.buffer(), &why),
        }
    }

    fn hello(&mut self, words: &[Bytes]) -> Result<Value, String> {
        let mut version = self.version;
        if let Some(number) = words.first() {
            version = match &number[..] {
                b"2" => Version::Two,
                b"3" => Version::Three,
                other if other.iter().all(u8::is_ascii_digit) => {
                    return Err("NOPROTO unsupported protocol version".into());
                }
                _ => return Err("ERR Protocol version is not an integer or out of range".into()),
            };
        }
        let (mut at, mut name) = (1, None);
        while at < words.len() {
            let option = words[at].to_ascii_lowercase();
            match (&option[..], words.len() - at) {
                (b"auth", 3..) => {
                    self.auth(&words[at + 1..at + 3])?;
                    at += 3;
                }
                (b"setname", 2..) => {
                    name = Some(client_name(&words[at + 1])?);
                    at += 2;
                }
                _ => {
                    let option = String::from_utf8_lossy(&words[at]).into_owned();
                    return Err(format!("ERR Syntax error in HELLO option '{option}'"));
                }
            }
        }
        if !self.admission.is_admitted() {
            return Err(HELLO_NOAUTH.into());
        }
        self.version = version;
        self.name = name.unwrap_or_else(|| self.name.clone());
        let number = if version == Version::Three { 3 } else { 2 };
        Ok(Value::Map(vec![
            text("server"),
            text("redis"),
            text("version"),
            text(REDIS_VERSION),
            text("proto"),
            Value::Integer(number),
            text("id"),
            Value::Integer(self.number as i64),
            text("mode"),
            text("standalone"),
            text("role"),
            text("master"),
            text("modules"),
            Value::Array(Vec::new()),
        ]))
    }

    fn auth(&mut self, words: &[Bytes]) -> Result<(), String> {
        let (user, password) = match words {
            [password] => (USER, password),
            [user, password] => (&user[..], password),
            _ => return Err("ERR syntax error".into()),
        };
        if self.admission.unlock(user, password, &self.service.databases) {
            return Ok(());
        }
        if words.len() == 1 && !self.admission.has_password() {
            return Err("ERR AUTH <password> called without any password configured for the default user. \
                Are you sure your configuration is correct?"
                .into());
        }
        if self.admission.log_in(user, password) {
            return Ok(());
        }
        self.is_closing = self.admission.is_over();
        Err("WRONGPASS invalid username-password pair or user is disabled.".into())
    }

    /// Database 0 is the namespace of the pair; the names of the others are derived from it.
    async fn select(&mut self, number: &Bytes) -> Result<Value, String> {
        let number = std::str::from_utf8(number).ok().and_then(|number| number.parse::<i64>().ok());
        let number = number.ok_or("ERR value is not an integer or out of range")?;
        let number = u32::try_from(number).ok().filter(|number| *number < DATABASES);
        let number = number.ok_or("ERR DB index is out of range")?;
        let namespace = namespace_of(&self.service.namespace, number)?;
        if !self.admission.has_shown(self.service.databases.passwords_of(&namespace)) {
            return Err(format!(
                "NOAUTH database {number} is the namespace {namespace}, whose pair has a password of its own. \
                 To open it here: AUTH with that password, then SELECT {number}"
            ));
        }
        if self.databases_allowed & 1 << number == 0 {
            self.check_allowed(&namespace, number).await?;
        }
        self.namespace = namespace;
        self.database = number;
        Ok(Value::OKAY)
    }

    /// Asks a server, which goes by the certificate that it has seen, with a read that it refuses for this reason alone. Whether a
    /// server answers at all the next command tells.
    async fn check_allowed(&mut self, namespace: &Namespace, number: u32) -> Result<(), String> {
        let look = Operation { key: Bytes::new(), act: Act::Key(KeyAct::Exists { others: Vec::new() }) };
        let look = as_command(Operations::one(namespace.clone(), look));
        match soon(self.service.router.execute(look)).await {
            Some(Ok(_)) => self.databases_allowed |= 1 << number,
            Some(Err(RouteError::Refused(_))) => {
                return Err(format!(
                    "ERR database {number} is the namespace {namespace}, which this slave may not use. \
                     To allow it: register pair --id ID --namespace {namespace} --listen ADDRESS:PORT, deploy"
                ));
            }
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    fn client_line(&self) -> String {
        let name = String::from_utf8_lossy(&self.name);
        let protocol = if self.version == Version::Three { 3 } else { 2 };
        let peer = self.admission.peer.map_or("unix:0".to_owned(), |peer| peer.to_string());
        format!(
            "id={} addr={peer} name={name} flags=N db={} user=default resp={protocol}\n",
            self.number, self.database
        )
    }

    fn config_get(&self, patterns: &[Bytes]) -> Value {
        let is_asked = |name: &str| {
            patterns.iter().any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
        };
        let found = self.settings().into_iter().filter(|(name, _)| is_asked(name));
        Value::Map(found.flat_map(|(name, value)| [text(name), text(value)]).collect())
    }

    /// What `CONFIG` knows.
    fn settings(&self) -> [(&'static str, String); 10] {
        [
            ("appendonly", "yes".to_owned()),
            ("appendfsync", "always".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxclients", self.service.connections_max.load(Ordering::Relaxed).to_string()),
            ("maxmemory", "0".to_owned()),
            ("maxmemory-policy", "noeviction".to_owned()),
            ("proto-max-bulk-len", self.service.value_max_bytes.to_string()),
            ("save", String::new()),
            ("slowlog-log-slower-than", "-1".to_owned()),
            ("slowlog-max-len", "0".to_owned()),
        ]
    }

    /// Parameters are those of the cluster: a value that is in use already is accepted, no other is.
    fn config_set(&self, pairs: &[Bytes]) -> Result<Value, String> {
        if !pairs.len().is_multiple_of(2) {
            return Err("ERR syntax error".into());
        }
        let settings = self.settings();
        let told = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
        for pair in pairs.chunks(2) {
            let name = pair[0].to_ascii_lowercase();
            let found = settings.iter().find(|(known, _)| known.as_bytes() == name);
            let (Some((known, value)), [_, wanted]) = (found, pair) else {
                return Err(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                    told(&pair[0])
                ));
            };
            let why = match *known {
                "databases" => "can't set immutable config",
                _ if value.as_bytes() == wanted => continue,
                _ => "parameters are set with dkc",
            };
            let name = told(&pair[0]);
            return Err(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"));
        }
        Ok(Value::OKAY)
    }

    async fn info(&self, words: &[Bytes]) -> String {
        let wanted = |section: &str| {
            let is_it = |word: &Bytes| {
                let word = word.to_ascii_lowercase();
                word == section.as_bytes() || matches!(&word[..], b"all" | b"default" | b"everything")
            };
            words.is_empty() || words.iter().any(is_it)
        };
        let mut all = String::new();
        if wanted("server") {
            all += &format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\ndkcd_version:{}\r\nredis_mode:standalone\r\n\
                 arch_bits:64\r\nprocess_id:{}\r\nuptime_in_seconds:{}\r\n\r\n",
                env!("CARGO_PKG_VERSION"),
                std::process::id(),
                self.service.started.elapsed().as_secs(),
            );
        }
        if wanted("clients") {
            let traffic = &self.service.traffic;
            all += &format!(
                "# Clients\r\nconnected_clients:{}\r\nmaxclients:{}\r\nblocked_clients:{}\r\n\r\n",
                traffic.connections(),
                self.service.connections_max.load(Ordering::Relaxed),
                traffic.blocked(),
            );
        }
        if wanted("memory") {
            // Of the slave; the data is on the servers.
            let used = resident_bytes();
            all += &format!(
                "# Memory\r\nused_memory:{used}\r\nused_memory_rss:{used}\r\nmaxmemory:0\r\n\
                 maxmemory_policy:noeviction\r\n\r\n"
            );
        }
        if wanted("stats") {
            all += "# Stats\r\n";
            for (name, count) in self.service.shown_counts() {
                all += &format!("{}:{count}\r\n", name_in_info(name));
            }
            all += "evicted_keys:0\r\n\r\n";
        }
        if wanted("replication") {
            all += "# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n";
        }
        if wanted("persistence") {
            all += "# Persistence\r\nloading:0\r\n\r\n";
        }
        if wanted("cluster") {
            all += "# Cluster\r\ncluster_enabled:0\r\n\r\n";
        }
        if wanted("keyspace") {
            all += "# Keyspace\r\n";
            // Which keys expire is not counted, but monitoring looks for all three numbers, and takes a fourth for another one.
            if let Some((records @ 1.., bytes)) = self.service.count_soon(&self.namespace).await {
                all += &format!("db{}:keys={records},expires=0,avg_ttl=0\r\n", self.database);
                all += &format!("keyspace_bytes:{bytes}\r\n");
            }
        }
        all
    }
}

fn client_name(name: &Bytes) -> Result<Bytes, String> {
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(name.clone());
    }
    Err("ERR Client names cannot contain spaces, newlines or special characters.".into())
}

fn command_info(names: &[Bytes]) -> Value {
    Value::Array(match names {
        [] => COMMANDS.iter().map(describe).collect(),
        names => names.iter().map(|name| named(name).map_or(Value::NilArray, describe)).collect(),
    })
}

fn command_docs(names: &[Bytes]) -> Value {
    let all: Vec<&CommandInfo> = match names {
        [] => COMMANDS.iter().collect(),
        names => names.iter().filter_map(named).collect(),
    };
    let each = |command: &CommandInfo| {
        let docs = Value::Map(vec![text("summary"), text(""), text("group"), text(command.group)]);
        [text(command.name), docs]
    };
    Value::Map(all.into_iter().flat_map(each).collect())
}

fn describe(command: &CommandInfo) -> Value {
    let flag = word(if command.is_write { "write" } else { "readonly" });
    let (first, last, step) = command.keys;
    Value::Array(vec![
        text(command.name),
        Value::Integer(i64::from(command.arity)),
        Value::Set(vec![flag]),
        Value::Integer(i64::from(first)),
        Value::Integer(i64::from(last)),
        Value::Integer(i64::from(step)),
        Value::Set(Vec::new()),
        Value::Set(Vec::new()),
        Value::Array(Vec::new()),
        Value::Array(Vec::new()),
    ])
}
