//! Implements the commands about the connection and the server, such as `HELLO`, `AUTH`, `SELECT` and
//! `COMMAND`.

pub(super) mod default_user;
pub(super) mod reply_suppression;
pub(super) mod users;

use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Operation, Operations, Value};
use dkc_platform::clock::of_servers;
use dkc_resp::slave::{ScriptVerb, SlaveCommand};
use dkc_resp::{COMMANDS, ConnectionCommand, Version, time};
use dkc_router::RouteError;

use super::all_pairs::Task;
use super::answer::{error_message, unimplemented};
use super::introspection::discovery;
use super::{CommandResult, REDIS_VERSION, Resp, text};
use crate::admission::USER;
use crate::databases::{DATABASES, namespace_of};
use crate::keys::with_stats_timeout;
use crate::memory::MemoryShare;
use default_user::Patience;

const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> \
    option can be used to authenticate the client and select the RESP protocol version at the same time";

impl Resp {
    pub(super) async fn connection(
        &mut self,
        command: ConnectionCommand,
        share: &Arc<MemoryShare>,
    ) -> CommandResult {
        let args = &command.words;
        let arm = dkc_resp::find_whole(command.name).and_then(|row| row.slave_command());
        self.purpose.observe(&self.service.emulation, command.name);
        match arm.ok_or_else(|| unimplemented(command.name))? {
            SlaveCommand::Hello => self.hello(args).await,
            SlaveCommand::Auth => self.auth(args).await.map(|()| Value::OKAY),
            SlaveCommand::Select => self.select(&args[0]).await,
            SlaveCommand::Role => Ok(self.role().await),
            SlaveCommand::Monitor => self.on_all_pairs(Task::Monitor(self.open_databases())).await,
            SlaveCommand::Wait | SlaveCommand::WaitAof => self.wait(args).await,
            SlaveCommand::LastSave => Err(format!("ERR {}", dkc_resp::NO_SAVES)),
            SlaveCommand::Acl(verb) => self.acl(verb, args).await,
            SlaveCommand::Function(verb) => self.function(verb, args, share).await,
            SlaveCommand::SlowLog(verb) => self.slow_log(verb, args),
            SlaveCommand::Latency(verb) => Ok(self.latency(verb, args)),
            SlaveCommand::ClientId => Ok(Value::Integer(self.client.id as i64)),
            SlaveCommand::ClientGetName => {
                Ok(Value::of(Some(self.client.shown.lock().name.clone()).filter(|name| !name.is_empty())))
            }
            SlaveCommand::ClientSetName => {
                self.set_name(client_name(&args[0])?);
                Ok(Value::OKAY)
            }
            SlaveCommand::ClientInfo => Ok(text(self.service.client_line(&self.client))),
            SlaveCommand::ClientList => self.on_all_pairs(Task::List(args.clone())).await,
            SlaveCommand::ClientKill => self.on_all_pairs(Task::Kill(args.clone())).await,
            SlaveCommand::ClientUnblock => self.on_all_pairs(Task::Unblock(args.clone())).await,
            SlaveCommand::ClientPause => self.on_all_pairs(Task::Pause(args.clone())).await,
            SlaveCommand::ClientUnpause => self.on_all_pairs(Task::Unpause).await,
            SlaveCommand::ClientTracking => self.set_tracking(args).await,
            SlaveCommand::ClientCaching => self.client_caching(&args[0]),
            SlaveCommand::ClientGetRedir => Ok(self.redirect()),
            SlaveCommand::ClientTrackingInfo => Ok(self.tracking_info()),
            SlaveCommand::ClientSetInfo => self.set_library(&args[0], &args[1]),
            SlaveCommand::CommandCount => Ok(Value::count(COMMANDS.len())),
            SlaveCommand::DescribeCommands => Ok(dkc_resp::command_info(args)?),
            SlaveCommand::CommandList => Ok(dkc_resp::command_list(args)?),
            SlaveCommand::CommandDocs => Ok(dkc_resp::command_docs(args)?),
            SlaveCommand::Cluster(verb) => {
                let client = self.admission.peer.map(|peer| peer.ip());
                discovery::cluster(&self.service.emulation, client, verb, args)
            }
            SlaveCommand::Sentinel(verb) => discovery::sentinel(&self.service.emulation, verb, args),
            SlaveCommand::ConfigGet => self.config_get(args).await,
            SlaveCommand::ConfigSet => self.config_set(args).await,
            SlaveCommand::ConfigResetStat => {
                self.service.reset_shown_counts();
                self.service.statistics.reset_errors();
                *self.service.activity.command_times() = Default::default();
                Ok(Value::OKAY)
            }
            SlaveCommand::Time => Ok(time(of_servers::now_ms())),
            SlaveCommand::ScriptCache(ScriptVerb::Flush) => self.on_all_pairs(Task::FlushScripts).await,
            SlaveCommand::ScriptCache(verb) => self.service.common.scripts.answer(verb, args),
            SlaveCommand::Info => {
                let info = self.info(args).await?;
                Ok(text(self.hide_role_from_ready_check(args, info)))
            }
        }
    }

    fn set_name(&mut self, name: Bytes) {
        self.meter.set_name(&name);
        self.client.shown.lock().name = name;
    }

    /// Implements `CLIENT SETINFO`.
    fn set_library(&self, attribute: &[u8], value: &Bytes) -> CommandResult {
        let (names, attribute) = (["lib-name", "lib-ver"], String::from_utf8_lossy(attribute));
        let at = names.iter().position(|name| attribute.eq_ignore_ascii_case(name));
        let at = at.ok_or_else(|| format!("ERR Unrecognized option '{attribute}'"))?;
        self.client.shown.lock().library[at] = client_name(value)
            .map_err(|_| format!("ERR {attribute} cannot contain spaces, newlines or special characters."))?;
        Ok(Value::OKAY)
    }

    async fn hello(&mut self, args: &[Bytes]) -> Result<Value, String> {
        let mut version = self.version;
        if let Some(number) = args.first() {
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
        while at < args.len() {
            let option = args[at].to_ascii_lowercase();
            match (&option[..], args.len() - at) {
                (b"auth", 3..) => {
                    self.auth(&args[at + 1..at + 3]).await?;
                    at += 3;
                }
                (b"setname", 2..) => {
                    name = Some(client_name(&args[at + 1])?);
                    at += 2;
                }
                _ => {
                    let option = String::from_utf8_lossy(&args[at]).into_owned();
                    return Err(format!("ERR Syntax error in HELLO option '{option}'"));
                }
            }
        }
        if !self.admission.is_admitted() {
            return Err(HELLO_NOAUTH.into());
        }
        self.version = version;
        self.client.shown.lock().is_resp3 = version == Version::Three;
        if let Some(name) = name {
            self.set_name(name);
        }
        let number = if version == Version::Three { 3 } else { 2 };
        Ok(Value::Map(vec![
            text("server"),
            text("redis"),
            text("version"),
            text(REDIS_VERSION),
            text("proto"),
            Value::Integer(number),
            text("id"),
            Value::Integer(self.client.id as i64),
            text("mode"),
            text(self.purpose.mode(&self.service.emulation)),
            text("role"),
            text(if self.is_replica() { "replica" } else { "master" }),
            text("modules"),
            Value::Array(Vec::new()),
        ]))
    }

    async fn auth(&mut self, args: &[Bytes]) -> Result<(), String> {
        let (user, password) = match args {
            [password] => (USER, password),
            [user, password] => (&user[..], password),
            _ => return Err("ERR syntax error".into()),
        };
        if self.admission.is_admitted() {
            self.service
                .twin_pairs
                .ask_about_password(password)
                .await
                .map_err(|error| error_message(&error))?;
        }
        if self.admission.unlock(user, password) {
            return Ok(());
        }
        if args.len() == 1 && !self.admission.has_password() {
            return Err("ERR AUTH <password> called without any password configured for the default user. \
                Are you sure your configuration is correct?"
                .into());
        }
        if user != USER {
            if self.log_in_as(user, password).await? {
                return Ok(());
            }
        } else if self.is_default_on(Patience::Brief).await != Ok(false)
            && self.admission.log_in(user, password)
        {
            // The next command checks again if the users could not be read.
            self.is_default_unchecked = !self.admission.is_of_control_socket();
            self.set_user(None);
            return Ok(());
        }
        self.is_closing = self.admission.is_over();
        Err("WRONGPASS invalid username-password pair or user is disabled.".into())
    }

    /// Implements `SELECT`. Database 0 is the pair's namespace, and database N is `NAMESPACE-N`.
    async fn select(&mut self, number: &Bytes) -> Result<Value, String> {
        let number = parse_database(number)?;
        let namespace = self.open_database(number).await?;
        self.track_database(&namespace).await?;
        self.use_database(number, namespace);
        Ok(Value::OKAY)
    }

    /// Returns the namespace of a database, if both the client and the slave may use it.
    pub(in crate::resp) async fn open_database(&mut self, number: u32) -> Result<Namespace, String> {
        let namespace = namespace_of(&self.service.namespace, number)?;
        self.service.twin_pairs.ask_about_database(number).await.map_err(|error| error_message(&error))?;
        if !self.admission.may_open(&namespace) {
            return Err(format!(
                "NOAUTH database {number} is the namespace {namespace}, whose pair has a password of its own. \
                 To open it here: AUTH with that password, then SELECT {number}"
            ));
        }
        if self.databases_allowed & 1 << number == 0 {
            self.check_allowed(&namespace, number).await?;
        }
        Ok(self.service.router.resolve(&namespace))
    }

    /// Checks that the slave's certificate allows the namespace. If no server answers, the check passes, and
    /// the next command reports the outage.
    async fn check_allowed(&mut self, namespace: &Namespace, number: u32) -> Result<(), String> {
        match with_stats_timeout(self.service.router.execute(permission_probe(namespace))).await {
            Some(Ok(_)) => self.databases_allowed |= 1 << number,
            Some(Err(RouteError::Refused(_))) => {
                return Err(format!(
                    "ERR database {number} is the namespace {namespace}, which this slave may not use. \
                     Its token lacks it, or it belongs to another slave or token. \
                     To allow it: register pair --id ID --namespace {namespace} --listen ADDRESS:PORT, deploy"
                ));
            }
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    /// Returns a bit mask of the databases that need no password or whose password the client has presented.
    pub(super) fn open_databases(&self) -> u32 {
        let is_open = |number: &u32| {
            namespace_of(&self.service.namespace, *number)
                .is_ok_and(|namespace| self.admission.may_open(&namespace))
        };
        (0..DATABASES).filter(is_open).map(|number| 1 << number).sum()
    }

    /// Returns how many followers are guaranteed to have each acknowledged write: a majority of the voters,
    /// minus the leader. It is the lowest such number over all tablets, or 0 without a ring map.
    pub(super) fn durable_followers(&self) -> usize {
        let ring = self.service.router.ring().borrow().clone();
        ring.iter().flat_map(|ring| &ring.tablets).map(|place| place.voters.len() / 2).min().unwrap_or(0)
    }

    /// Implements `WAIT` and `WAITAOF` without waiting, because every acknowledged write is already durable
    /// on a majority of replicas.
    async fn wait(&self, args: &[Bytes]) -> CommandResult {
        if !args.iter().all(|word| parse_exact(word).is_some_and(|number| number >= 0)) {
            return Err("ERR value is not an integer or out of range".into());
        }
        self.service.router.tablets().await.map_err(|error| error_message(&error))?;
        let followers = Value::count(self.durable_followers());
        Ok(if args.len() == 2 { followers } else { Value::Array(vec![Value::Integer(1), followers]) })
    }
}

/// Returns a read that a server refuses only if the slave's certificate does not allow the namespace.
pub(super) fn permission_probe(namespace: &Namespace) -> Command {
    let exists = Operation { key: Bytes::new(), act: Act::Key(KeyAct::Exists { others: Vec::new() }) };
    Operations::one(namespace.clone(), exists).into_command()
}

pub(super) fn parse_database(number: &[u8]) -> Result<u32, &'static str> {
    let number = std::str::from_utf8(number).ok().and_then(|number| number.parse::<i64>().ok());
    let number = number.ok_or("ERR value is not an integer or out of range")?;
    u32::try_from(number).ok().filter(|number| *number < DATABASES).ok_or("ERR DB index is out of range")
}

fn client_name(name: &Bytes) -> Result<Bytes, String> {
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(Bytes::copy_from_slice(name));
    }
    Err("ERR Client names cannot contain spaces, newlines or special characters.".into())
}
