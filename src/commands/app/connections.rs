//! Tests and prints the connections of an application.
//!
//! *Invariant:* a generated password is printed only on standard output, and a given one is never printed.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress, Namespace, NodeAddress, SlaveId};
use dkc_base::text::join;
use dkc_cluster::config::{Emulation, Pair, Protocol, Vocabulary, paths};
use dkc_inventory::edit::App;
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::ObservedState;
use dkc_platform::concurrent::join_limited;

use crate::commands::register::NewPassword;
use crate::commands::status::client_address;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::connection_test::{ConnectionTest, TestResult, public_anchors_path};
use crate::hosts::fleet::{HostError, STEP_LIMIT, Script};
use crate::hosts::observe::{self, WIDTH};
use crate::ui::Listing;

/// The password that a command knows.
pub(super) struct Login {
    pub password: NewPassword,
    /// Otherwise the operator has given it.
    pub is_generated: bool,
}

impl Login {
    pub(super) fn generated() -> Result<Login, CommandError> {
        Ok(Login { password: NewPassword::generate()?, is_generated: true })
    }

    pub(super) fn given(password: NewPassword) -> Login {
        Login { password, is_generated: false }
    }
}

/// One pair as its clients see it. This is also the document of `-o json`.
#[derive(serde::Serialize)]
struct Connection {
    cluster: ClusterName,
    namespace: Namespace,
    host: HostAddress,
    slave: SlaveId,
    address: NodeAddress,
    protocol: Protocol,
    url: String,
    /// The name of the master, if the pair also answers as a Sentinel.
    sentinel: Option<String>,
    /// Only the command that has generated the password knows it.
    password: Option<String>,
    /// The path on the host.
    ca_file: Option<String>,
    #[serde(flatten)]
    result: TestResult,
    #[serde(skip)]
    pair: Pair,
}

pub(super) struct Connections<'a> {
    inventory: &'a Inventory,
    /// The facts from before the plan.
    observed: &'a ObservedState,
    app: &'a App,
    login: Option<Login>,
    list: Vec<Connection>,
}

impl<'a> Connections<'a> {
    /// Lists the application's pairs on these slaves.
    pub(crate) fn new(
        inventory: &'a Inventory,
        observed: &'a ObservedState,
        app: &'a App,
        slaves: &[NodeName],
        login: Option<Login>,
    ) -> Self {
        let password = login.as_ref().filter(|it| it.is_generated).map(|it| it.password.0.clone());
        let user = password.as_ref().map(|text| format!("default:{text}@")).unwrap_or_default();
        let connection = |(slave, pair): (SlaveId, &Pair)| {
            let node = app.slave(slave);
            let host = inventory.host_of(&node).filter(|_| slaves.contains(&node))?;
            let (address, has_tls) = (
                client_address(&host, pair)?,
                pair.password_sha256.is_some() && !inventory.allows_no_tls(slave, pair),
            );
            let ca_file = observed.facts(&host).map(|facts| public_anchors_path(&facts.root, &app.cluster));
            Some(Connection {
                cluster: app.cluster.clone(),
                namespace: app.namespace.clone(),
                protocol: pair.protocol,
                url: match (pair.protocol, has_tls) {
                    (Protocol::Redis, false) => format!("redis://{user}{address}"),
                    (Protocol::Redis, true) => format!("rediss://{user}{address}"),
                    (Protocol::Memcache, _) => format!("memcached://{user}{address}"),
                },
                sentinel: match &pair.emulate {
                    Some(Emulation::Sentinel(name)) => Some(name.clone()),
                    _ => None,
                },
                pair: pair.clone(),
                host,
                slave,
                address,
                password: password.clone(),
                ca_file: ca_file.filter(|_| has_tls && pair.certificate.is_none()),
                result: TestResult::Skipped("the command has not completed".into()),
            })
        };
        let list = app.pairs(inventory).into_iter().filter_map(connection).collect();
        Connections { inventory, observed, app, login, list }
    }

    /// Tests each pair from its host. Ctrl-C ends only the tests, so that the password is still printed.
    pub(crate) async fn test(&mut self, session: &Session, has_started_slaves: bool) {
        let (inventory, observed, app) = (self.inventory, self.observed, self.app);
        let password = self.login.as_ref().map(|login| &login.password.0);
        let tests = self.list.iter_mut().map(|connection| async move {
            let node = app.slave(connection.slave);
            connection.result = match observed.facts(&connection.host) {
                None => TestResult::Skipped("the host does not answer".into()),
                Some(facts) if !has_started_slaves && !facts.node(&node).is_running() => {
                    TestResult::Skipped("the slave is stopped".into())
                }
                Some(facts)
                    if connection.protocol == Protocol::Memcache
                        && facts.node(&node).exists
                        && facts.node(&node).vocabulary() < Vocabulary::NEWEST =>
                {
                    TestResult::Skipped("the slave runs an earlier release".into())
                }
                Some(facts) => {
                    let dir = node_dir(&facts.root, &node);
                    let result = connection.test(session, inventory, &dir, password).await;
                    result.unwrap_or_else(|error| TestResult::Failed(error.to_string()))
                }
            };
        });
        tokio::select! {
            _ = join_limited(WIDTH, tests) => {}
            _ = session.interrupt.pressed(1) => {}
        }
    }

    /// Prints the connections. Without `-o`, a pipe gets only the URLs.
    pub(crate) fn print(&self, session: &Session) {
        if session.settings.output.is_some() {
            let columns = ["host", "slave", "url", "ca file", "test", "reason"];
            session.show_if_requested(&Listing::of(&columns, &self.list));
        } else {
            for (url, hosts) in self.hosts_by(|connection| Some(connection.url.clone())) {
                let line = if session.is_on_screen() { format!("URL:       {url}{hosts}") } else { url };
                session.ui.data_line(&line);
            }
            for (name, hosts) in self.hosts_by(|connection| connection.sentinel.clone()) {
                session.ui.say(&format!("Sentinel:  master {name}, with the same address and login{hosts}"));
            }
            for (path, hosts) in self.hosts_by(|connection| connection.ca_file.clone()) {
                session.ui.say(&format!("CA file:   {path}{hosts}"));
            }
            for (text, hosts) in self.hosts_by(|connection| Some(describe(&connection.result))) {
                session.ui.say(&format!("Test:      {text}{hosts}"));
            }
        }
        let (pairs, modify) = (self.app.pairs(self.inventory), self.app.modify_command());
        if self.list.iter().any(|connection| connection.password.is_some()) {
            session.ui.say("keep the URL, because dkc cannot show its password again");
        } else if self.login.is_some() {
            session.ui.say("clients log in as default with your password, which the URL leaves out");
        } else if pairs.iter().any(|(_, pair)| pair.password_sha256.is_some()) {
            session
                .ui
                .say(&format!("the password is unchanged and not shown; if it is lost: {modify} --password"));
        }
        if pairs.iter().any(|(_, pair)| pair.old_password_sha256.is_some()) {
            session.ui.say(&format!("once all clients use the new password: {modify} --reset old-password"));
        }
    }

    /// Returns each distinct text, with a remark that names its hosts unless all have the same text.
    fn hosts_by(&self, text_of: impl Fn(&Connection) -> Option<String>) -> Vec<(String, String)> {
        let mut groups: BTreeMap<String, Vec<&HostAddress>> = BTreeMap::new();
        for connection in &self.list {
            if let Some(text) = text_of(connection) {
                groups.entry(text).or_default().push(self.inventory.name_of(&connection.host));
            }
        }
        let remark = |hosts: Vec<&HostAddress>| {
            if hosts.len() == self.list.len() {
                String::new()
            } else {
                format!("     (on {})", join(hosts, ", "))
            }
        };
        groups.into_iter().map(|(text, hosts)| (text, remark(hosts))).collect()
    }

    /// Fails if any test has failed.
    pub(crate) fn require_success(&self, verb: &str) -> Result<(), CommandError> {
        let failures = Vec::from_iter(self.list.iter().filter_map(|connection| match &connection.result {
            TestResult::Failed(reason) => Some(format!("{}: {reason}", connection.host)),
            _ => None,
        }));
        if failures.is_empty() {
            return Ok(());
        }
        Err(CommandError::new(&codes::CONNECTION_TEST_FAILED, format!("{verb}: the connection test failed"))
            .causes(failures)
            .now("the pairs are deployed")
            .next(format!("status -n {}", self.app.cluster)))
    }
}

impl Connection {
    async fn test(
        &mut self,
        session: &Session,
        inventory: &Inventory,
        dir: &str,
        password: Option<&String>,
    ) -> Result<TestResult, HostError> {
        if self.pair.certificate.is_some() {
            return Ok(TestResult::Skipped("dkc does not know the authority of your certificate".into()));
        }
        let host = observe::open(&session.fleet, inventory, &self.host).await?;
        if let Some(path) = &mut self.ca_file {
            let arguments = [path.as_str()];
            let found =
                host.run(Script::new("find the CA file", r#"test -e "$1""#, &arguments, STEP_LIMIT)).await?;
            // An old installation of the slave's certificate has no public copy.
            if found.status != 0 {
                *path = format!("{dir}/{}", paths::TLS_CA);
            }
        }
        let (address, ca_file, password) = (self.address.clone(), self.ca_file.clone(), password.cloned());
        let is_memcached = self.protocol == Protocol::Memcache;
        if self.pair.password_sha256.is_some() && password.is_none() && (ca_file.is_none() || is_memcached) {
            return Ok(TestResult::Skipped("the login needs the password".into()));
        }
        let test = ConnectionTest { address, ca_file, password, is_memcached };
        Ok(test.run_on(&host, dir).await)
    }
}

fn describe(result: &TestResult) -> String {
    match result {
        TestResult::Passed => "passed".into(),
        TestResult::TlsOnly => "TLS works; the login needs the password, and was not tested".into(),
        TestResult::Skipped(reason) => format!("skipped, because {reason}"),
        TestResult::Failed(_) => "failed".into(),
    }
}
