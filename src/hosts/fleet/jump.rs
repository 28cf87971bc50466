//! Connects through the jump hosts in the operator's ssh configuration (`ProxyJump`). dkc chains its own `ssh
//! -W` processes, so that it can verify the keys of jump hosts like any other host key. If the operator has
//! configured a `ProxyCommand`, it is used unchanged.
//!
//! *Invariant:* no traffic passes through a jump host whose key is not trusted.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dkc_base::ordering::Order;
use dkc_inventory::model::{DEFAULT_SSH_PORT, ssh_name};

use super::ssh_options::{MASTER_TIMEOUT, hop_options};
use super::ssh_word::SshWord;

/// Maximum number of jump hosts in a chain. A longer chain indicates a cycle in the configuration.
const HOPS_MAX: usize = 8;
/// The helper's first argument when ssh runs it as `ProxyCommand`. It is followed by the index of the jump
/// host, and the address and port to connect to.
pub(crate) const PROXY_ARGUMENT: &str = "jump";
/// The helper's first argument when ssh asks about a jump host's key. It is followed by the index of the jump
/// host and the arguments that ssh fills in.
pub(crate) const JUMP_KEY_ARGUMENT: &str = "jump-key";
pub(crate) const CERTIFICATE_SUFFIX: &str = "-cert-v01@openssh.com";
/// Timeout of `ssh -G`. It runs the operator's `Match exec` commands, which may renew a certificate.
const CONFIGURATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The operator's ssh configuration for one destination, as `ssh -G` prints it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct SshConfig {
    /// The name for which ssh was asked.
    pub(super) destination: String,
    pub(super) hostname: String,
    port: u16,
    host_key_alias: Option<String>,
    proxy_jump: Option<String>,
    /// The operator configured a `ProxyCommand`.
    pub has_proxy_command: bool,
    /// Whether this ssh supports GSSAPI key exchange, which some distributions patch in and which bypasses
    /// the host key. Other builds reject the option that disables it.
    pub knows_gssapi_key_exchange: bool,
    known_hosts_files: Vec<String>,
    /// Fingerprints that the known_hosts files mark as `@revoked`.
    pub revoked: Vec<String>,
    /// The host's `@cert-authority` and `@revoked` lines. They are read only if no key is pinned.
    pub(super) authorities: String,
    key_algorithms: Vec<String>,
    /// The operator's `ConnectTimeout`, or zero.
    pub(super) connect_timeout: Duration,
}

/// One jump host of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop {
    user: Option<String>,
    host: String,
    port: Option<u16>,
    pub own: SshConfig,
}

impl SshConfig {
    /// Reads the configuration for `host`, which may be an alias.
    pub async fn of(host: &str, user: Option<&str>, port: Option<u16>) -> SshConfig {
        let mut command = tokio::process::Command::new("ssh");
        command
            .arg("-G")
            .args(destination_options(user, port))
            .arg("--")
            .arg(super::alias_case::as_configured(host));
        command.stdin(std::process::Stdio::null()).kill_on_drop(true);
        let Ok(Ok(output)) = tokio::time::timeout(CONFIGURATION_TIMEOUT, command.output()).await else {
            return SshConfig { destination: host.into(), ..SshConfig::default() };
        };
        let own = SshConfig::parse(&String::from_utf8_lossy(&output.stdout));
        SshConfig { destination: host.into(), revoked: own.known_keys(true).await, ..own }
    }

    /// Returns the output of `ssh-keygen -F` for this host, from each known_hosts file that contains `word`.
    async fn search_known_hosts(&self, word: &str, options: &[&str]) -> String {
        let name = self.host_key_alias.clone().unwrap_or_else(|| ssh_name(&self.hostname, self.port));
        let mut found = String::new();
        for file in &self.known_hosts_files {
            if !std::fs::read(file).is_ok_and(|text| String::from_utf8_lossy(&text).contains(word)) {
                continue;
            }
            let mut command = tokio::process::Command::new("ssh-keygen");
            command.args(options).args(["-F", &name, "-f", file]);
            command.stdin(std::process::Stdio::null()).kill_on_drop(true);
            if let Ok(Ok(output)) = tokio::time::timeout(MASTER_TIMEOUT, command.output()).await {
                found += &String::from_utf8_lossy(&output.stdout);
            }
        }
        found
    }

    /// Returns this host's fingerprints from the operator's known_hosts files. `are_revoked` selects the
    /// revoked keys or the valid keys.
    pub(super) async fn known_keys(&self, are_revoked: bool) -> Vec<String> {
        let text = self.search_known_hosts(if are_revoked { "@revoked" } else { "" }, &["-l"]).await;
        text.split("# Host ")
            .filter(|found| found.contains(" REVOKED\n") == are_revoked && !found.contains(" CA\n"))
            .filter_map(|found| found.split_whitespace().find(|word| word.starts_with("SHA256:")))
            .map(str::to_owned)
            .collect()
    }

    /// Adds the certificate authorities that the operator's known_hosts files trust for this host.
    pub(super) async fn with_authorities(mut self) -> SshConfig {
        let lines = self.search_known_hosts("@cert-authority", &[]).await
            + &self.search_known_hosts("@revoked", &[]).await;
        let marked: Vec<&str> = lines.lines().filter(|line| line.starts_with('@')).collect();
        if marked.iter().any(|line| line.starts_with("@cert-authority")) {
            self.authorities = marked.join("\n");
        }
        self
    }

    /// Returns a `HostKeyAlgorithms` option with the operator's algorithms, except the key types in
    /// `without`. dkc pins plain keys, so certificates come last unless an authority can confirm them.
    pub(crate) fn key_types_option(&self, without: &BTreeSet<String>) -> Option<String> {
        let mut wanted: Vec<&str> = self.key_algorithms.iter().map(String::as_str).collect();
        wanted.retain(|name| !without.contains(key_type(name)));
        wanted.order_by_key(|name| name.ends_with(CERTIFICATE_SUFFIX) == self.authorities.is_empty());
        (!wanted.is_empty()).then(|| format!("HostKeyAlgorithms={}", wanted.join(",")))
    }

    pub(super) fn parse(configuration: &str) -> SshConfig {
        let mut own = SshConfig { port: DEFAULT_SSH_PORT, ..SshConfig::default() };
        for (name, value) in configuration.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                "hostname" => own.hostname = value.to_owned(),
                "hostkeyalias" => own.host_key_alias = Some(value.to_owned()),
                "port" => own.port = value.parse().unwrap_or(DEFAULT_SSH_PORT),
                "proxyjump" if value != "none" => own.proxy_jump = Some(value.to_owned()),
                "proxycommand" => own.has_proxy_command |= value != "none",
                "hostkeyalgorithms" => own.key_algorithms = value.split(',').map(str::to_owned).collect(),
                "connecttimeout" => own.connect_timeout = Duration::from_secs(value.parse().unwrap_or(0)),
                "gssapikeyexchange" => own.knows_gssapi_key_exchange = true,
                "userknownhostsfile" | "globalknownhostsfile" => {
                    own.known_hosts_files.extend(value.split(' ').map(str::to_owned));
                }
                _ => {}
            }
        }
        own
    }

    /// Returns whether the connection goes through a jump host or a proxy command.
    pub(crate) fn has_jump_host(&self) -> bool {
        self.proxy_jump.is_some() || self.has_proxy_command
    }
}

/// Returns the type of the plain key that a host key algorithm uses.
fn key_type(algorithm: &str) -> &str {
    if algorithm.starts_with("rsa-") { "ssh-rsa" } else { algorithm.trim_end_matches(CERTIFICATE_SUFFIX) }
}

fn destination_options(user: Option<&str>, port: Option<u16>) -> Vec<String> {
    let user = user.into_iter().flat_map(|user| ["-l".to_owned(), user.to_owned()]);
    user.chain(port.into_iter().flat_map(|port| ["-p".to_owned(), port.to_string()])).collect()
}

/// Returns the jump hosts of this configuration, in connection order. As in ssh, only the first jump host may
/// have jump hosts of its own.
pub(crate) async fn route_to(own: &SshConfig) -> Vec<Hop> {
    let mut hops: Vec<Hop> = Vec::new();
    let mut before = own.proxy_jump.clone();
    while let Some(jump) = before.take() {
        let mut earlier = Vec::new();
        for word in jump.split(',') {
            earlier.push(Hop::parse(word).await);
        }
        earlier.append(&mut hops);
        hops = earlier;
        if hops.len() < HOPS_MAX {
            before = hops.first().and_then(|first| first.own.proxy_jump.clone());
        }
    }
    hops
}

impl Hop {
    /// Parses `[USER@]HOST[:PORT]`, optionally prefixed with `ssh://`, and reads that host's configuration.
    async fn parse(word: &str) -> Hop {
        let word = SshWord::parse(word);
        let (host, port) = word.host_and_port();
        let port = port.and_then(|port| port.parse().ok());
        let own = SshConfig::of(host, word.user, port).await;
        Hop { user: word.user.map(str::to_owned), host: host.to_owned(), port, own }
    }

    /// Returns the name under which the jump host's key is pinned.
    pub fn name(&self) -> String {
        match self.own.hostname.as_str() {
            // `ssh -G` did not report a host name.
            "" => ssh_name(&self.host, self.port.unwrap_or(DEFAULT_SSH_PORT)),
            hostname => ssh_name(hostname, self.own.port),
        }
    }

    /// Returns whether the operator's known_hosts files contain this key, which means that the operator has
    /// accepted it before.
    pub(crate) async fn is_known_to_ssh(&self, fingerprint: &str) -> bool {
        self.own.known_keys(false).await.iter().any(|key| key == fingerprint)
    }

    /// Returns the arguments of the ssh that connects to this jump host and forwards to `next`. `number` is
    /// the jump host's index in the chain.
    pub fn arguments(
        &self,
        program: &Path,
        number: usize,
        next: (&str, &str),
        is_interactive: bool,
    ) -> Vec<String> {
        let mut all = vec!["-W".to_owned(), format!("[{}]:{}", next.0, next.1)];
        all.extend(destination_options(self.user.as_deref(), self.port));
        let mut options = hop_options(is_interactive);
        if self.own.knows_gssapi_key_exchange {
            options.push("GSSAPIKeyExchange=no".into());
        }
        options.push(format!(
            "KnownHostsCommand={} {JUMP_KEY_ARGUMENT} {number} %t %f %K %H",
            quote_program(program)
        ));
        options.extend(number.checked_sub(1).map(|before| proxy_command(program, before)));
        all.extend(options.into_iter().flat_map(|option| ["-o".to_owned(), option]));
        all.extend(["--".to_owned(), super::alias_case::as_configured(&self.host)]);
        all
    }
}

/// Returns the `ProxyCommand` option that connects through the jump host with this index.
pub(crate) fn proxy_command(program: &Path, number: usize) -> String {
    let program = program.display().to_string();
    let quoted = shlex::try_quote(&program).map_or(program.clone(), |quoted| quoted.into_owned());
    format!("ProxyCommand={} {PROXY_ARGUMENT} {number} %h %p", quoted.replace('%', "%%"))
}

/// Quotes the program's path for use as the first word of a `KnownHostsCommand`.
pub(crate) fn quote_program(program: &Path) -> String {
    format!("\"{}\"", program.display().to_string().replace('%', "%%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_hosts_are_read_as_ssh_reads_them() {
        let check = |word: &str, user: Option<&str>, host: &str, port: Option<u16>| {
            let (split, port) = (SshWord::parse(word), port.map(|port| port.to_string()));
            assert_eq!((split.user, split.host_and_port()), (user, (host, port.as_deref())), "{word}");
        };
        check("gate", None, "gate", None);
        check("gate:2222", None, "gate", Some(2222));
        check("a@b@gate", Some("a@b"), "gate", None);
        check("ops@[fd00::1]:22", Some("ops"), "fd00::1", Some(22));
        check("fd00::1", None, "fd00::1", None);
        check("ssh://ops@gate:2222/", Some("ops"), "gate", Some(2222));
    }

    #[test]
    fn the_configuration_that_ssh_prints_is_parsed() {
        let own = SshConfig::parse(
            "host gate\nhostname 10.0.0.1\nport 2222\nproxyjump a@b\nuserknownhostsfile /a /b\nproxycommand none\n",
        );
        assert_eq!(own.hostname, "10.0.0.1");
        assert_eq!((own.port, own.proxy_jump.as_deref()), (2222, Some("a@b")));
        assert!(own.has_jump_host() && !own.has_proxy_command && !own.knows_gssapi_key_exchange);
        assert_eq!(own.known_hosts_files, ["/a", "/b"]);
        let own = SshConfig::parse("proxycommand nc %h %p\ngssapikeyexchange no\nproxyjump none\n");
        assert!(own.has_proxy_command && own.knows_gssapi_key_exchange && own.proxy_jump.is_none());
    }

    #[test]
    fn every_jump_host_is_opened_with_our_options_and_through_the_previous_one() {
        let hop = |host: &str| Hop {
            user: Some("ops".into()),
            host: host.into(),
            port: None,
            own: SshConfig { hostname: host.into(), port: 22, ..SshConfig::default() },
        };
        let program = Path::new("/a b/dkc%1");
        let first = hop("one").arguments(program, 0, ("two", "22"), true).join(" ");
        assert!(first.starts_with("-W [two]:22 -l ops -o ") && first.ends_with(" -- one"), "{first}");
        assert!(first.contains("StrictHostKeyChecking=yes") && !first.contains("ProxyCommand"), "{first}");
        assert!(first.contains("KnownHostsCommand=\"/a b/dkc%%1\" jump-key 0 %t %f %K %H"), "{first}");
        let second = hop("two").arguments(program, 1, ("host", "2222"), true).join(" ");
        assert!(second.contains("ProxyCommand='/a b/dkc%%1' jump 0 %h %p"), "{second}");
    }

    #[test]
    fn certificates_come_first_only_with_an_authority() {
        let certificate = format!("ssh-ed25519{CERTIFICATE_SUFFIX}");
        let mut own = SshConfig::parse(&format!("hostkeyalgorithms {certificate},rsa-sha2-512\n"));
        let order = |own: &SshConfig, without: &str| own.key_types_option(&[without.into()].into()).unwrap();
        assert!(order(&own, "").ends_with(&certificate));
        assert_eq!(order(&own, "ssh-ed25519"), "HostKeyAlgorithms=rsa-sha2-512");
        own.authorities = "@cert-authority".into();
        assert!(order(&own, "").ends_with(",rsa-sha2-512"));
    }
}
