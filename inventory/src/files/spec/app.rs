//! Defines an application in a cluster's description, and derives its pair.
//!
//! *Invariant:* the pair follows from the description and its passwords alone, so that a cluster that is
//! rebuilt from it has the same URLs. A description that would change an existing URL by omission is refused.

use std::path::PathBuf;

use dkc_base::ids::{ClusterName, HostAddress, Namespace};
use dkc_cluster::config::{Emulation, Pair, PairCertificate, PasswordHash, Protocol, Setting};
use dkc_cluster::ring::slot_of;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::pair::{listen_address, one_or_many};
use crate::edit::{App, EditError};
use crate::files::yaml::parse_bool;
use crate::wanted::model::Inventory;

/// The range from which a hash of an application's name picks its default port. It lies below the node ports
/// of Kubernetes and the ephemeral ports of Linux.
const PORT_FIRST: u16 = 20_000;
const PORTS: u16 = 4000;

/// An application, which gets the same pair on each of its hosts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an application, such as {hosts: [web1], password: {env: NAME}}")]
pub struct AppSpec {
    #[serde(alias = "host", deserialize_with = "one_or_many")]
    pub(super) hosts: Vec<HostAddress>,
    protocol: Option<Protocol>,
    listen: Option<Setting>,
    layout: Option<Layout>,
    sentinel: Option<String>,
    /// Only an application for memcached may leave it out.
    pub password: Option<PasswordSpec>,
    #[serde(default)]
    pub(super) tls: bool,
    certificate: Option<Box<PairCertificate>>,
    pub(super) quota: Option<Setting>,
    /// The digest of the password that `password` refers to. The caller reads it.
    #[serde(skip)]
    pub digest: Option<PasswordHash>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Layout {
    #[serde(alias = "one_slot")]
    OneSlot,
    Spread,
}

/// The source of an application's password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PasswordSpec {
    /// The application has none.
    Declined,
    /// dkc generates one, unless the application has one.
    Generated,
    /// An environment variable. While it is not set, the application keeps its present password.
    Variable(String),
    /// A file, whose path is relative to the description.
    File(PathBuf),
}

impl PasswordSpec {
    /// Returns how a message names a variable that is not set. A template may have put the password itself
    /// in the place of the name, so only a name in capitals is repeated.
    pub fn unset_variable(name: &str) -> String {
        if name.contains(|letter: char| letter.is_ascii_lowercase()) {
            "the password's variable".into()
        } else {
            format!("the variable {name}")
        }
    }
}

const PASSWORD_FORMS: &str = "{env: VARIABLE}, {file: PATH}, true for a generated one, or false for none";

impl<'de> Deserialize<'de> for PasswordSpec {
    /// The error does not repeat the value, which may be a password.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<PasswordSpec, D::Error> {
        let value = serde_yaml::Value::deserialize(from)?;
        let field = |name: &str| value.as_mapping().filter(|all| all.len() == 1)?.get(name)?.as_str();
        match (value.as_str().and_then(parse_bool), field("env"), field("file")) {
            (Some(true), ..) => Ok(PasswordSpec::Generated),
            (Some(false), ..) => Ok(PasswordSpec::Declined),
            (_, Some(name), _) if is_variable(name) => Ok(PasswordSpec::Variable(name.into())),
            (_, Some(_), _) => Err(D::Error::custom("env takes the name of a variable, without $")),
            (_, _, Some(path)) => Ok(PasswordSpec::File(path.into())),
            _ => Err(D::Error::custom(format!("a description holds no password; write {PASSWORD_FORMS}"))),
        }
    }
}

fn is_variable(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

impl AppSpec {
    fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Redis)
    }

    /// Returns the namespace of the application with this name, and the one of the other layout.
    pub(super) fn namespaces(&self, name: &str) -> Result<[Namespace; 2], String> {
        if name.contains(['{', '}']) {
            return Err("an application's name has no braces; the field layout chooses them".into());
        }
        let parse = |text: &str| text.parse::<Namespace>().map_err(|error| error.to_string());
        let (spread, one_slot) = (parse(name)?, parse(&format!("{{{name}}}"))?);
        let usual = if self.protocol() == Protocol::Redis { Layout::OneSlot } else { Layout::Spread };
        Ok(if self.layout.unwrap_or(usual) == Layout::Spread {
            [spread, one_slot]
        } else {
            [one_slot, spread]
        })
    }

    /// Returns the pair without its password, or the rule that the description breaks.
    pub(super) fn open_pair(&self, name: &str) -> Result<Pair, String> {
        let [namespace, _] = self.namespaces(name)?;
        if self.hosts.is_empty() {
            return Err("an application needs a host".into());
        }
        if self.password.is_none() && self.protocol() == Protocol::Redis {
            return Err(format!("a Redis application needs the field password: {PASSWORD_FORMS}"));
        }
        if (self.tls && !self.has_password()) || (self.certificate.is_some() && !self.tls) {
            return Err("tls needs a password, and a certificate needs tls".into());
        }
        let port = PORT_FIRST + slot_of(&Namespace::default(), name.as_bytes()).0 % PORTS;
        let listen = listen_address(self.listen.as_ref().unwrap_or(&Setting::Number(port.into())));
        let address = listen.parse::<std::net::SocketAddr>();
        match address.map_err(|_| "listen is a port, or an address such as 0.0.0.0:6390")?.ip() {
            ip if ip.is_loopback() => {}
            _ if !self.tls => {
                return Err("other hosts could reach this address, so it needs tls: true".into());
            }
            ip if ip.is_unspecified() || self.hosts.len() == 1 => {}
            _ => return Err("this address belongs to one host; use 0.0.0.0".into()),
        }
        let sentinel = self.sentinel.as_ref().map(|name| format!("sentinel:{name}").parse::<Emulation>());
        Ok(Pair {
            emulate: sentinel.transpose()?,
            certificate: self.certificate.clone(),
            ..Pair::new(listen, self.protocol(), namespace)
        })
    }

    pub(super) fn has_password(&self) -> bool {
        self.password.as_ref().is_some_and(|source| *source != PasswordSpec::Declined)
    }

    /// Returns the pair for the application's hosts. It has no password if one is still to be generated.
    pub(super) fn pair(
        &self,
        inventory: &Inventory,
        cluster: &ClusterName,
        name: &str,
    ) -> Result<Pair, EditError> {
        let refuse = |rule: String| EditError::BadValue { what: format!("application {name}"), rule };
        let mut pair = self.open_pair(name).map_err(refuse)?;
        inventory.follow_pair(cluster, &mut pair);
        let pairs_of = |namespace: &Namespace| {
            let app = App { cluster: cluster.clone(), namespace: namespace.clone() };
            let all = app.pairs(inventory).into_iter().map(|(_, own)| own);
            Vec::from_iter(all.filter(|own| own.protocol == self.protocol()))
        };
        let (present, [_, other]) = (pairs_of(&pair.namespace), self.namespaces(name).map_err(refuse)?);
        if present.is_empty() && !pairs_of(&other).is_empty() {
            let layout = if other.tag().is_some() { "one-slot" } else { "spread" };
            return Err(refuse(format!("its keys are in {other}, so it needs layout: {layout}")));
        }
        match present.first() {
            None => {}
            Some(first) if self.listen.is_none() && present.iter().all(|own| own.listen != pair.listen) => {
                return Err(refuse(format!("to keep its URL, it needs listen: \"{}\"", first.listen)));
            }
            Some(first) => pair.atomic = first.atomic,
        }
        let differs = |own: &&Pair| own.password_sha256 != present[0].password_sha256;
        if self.has_password() && self.digest.is_none() && present.iter().any(differs) {
            return Err(refuse(
                "its hosts have different passwords, so it needs one from a variable or a file".into(),
            ));
        }
        let protected = present.first().filter(|own| own.password_sha256.is_some());
        // During a change of the password, the source may still have the old one.
        let kept =
            protected.filter(|own| self.digest.is_none_or(|given| own.passwords().any(|it| it == given)));
        (pair.password_sha256, pair.old_password_sha256) = match (kept, &self.password) {
            _ if !self.has_password() => (None, None),
            (Some(own), _) => (own.password_sha256, own.old_password_sha256),
            (None, Some(PasswordSpec::Variable(variable))) if self.digest.is_none() => {
                let variable = PasswordSpec::unset_variable(variable);
                return Err(refuse(format!("it has no password yet, and {variable} is empty or not set")));
            }
            (None, _) => (self.digest, None),
        };
        Ok(pair)
    }
}
