//! Looks up users, groups and hosts without loading modules of the Name Service Switch (NSS).
//!
//! The C library is linked statically, and such a program crashes when it loads an NSS module such as SSSD,
//! LDAP, systemd or mDNS. So this module restricts the library to its built-in sources, files and DNS, for
//! all callers in the process. It runs the system's `getent` program for names that only a module knows.
//!
//! *Invariant:* [`keep_to_files`] is called before the first name is looked up.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use nix::unistd::{Group, Uid, User, geteuid};
use tokio::net::{TcpStream, lookup_host};

/// The timeout for looking up a host with `getent`. With the defaults of `resolv.conf`, unreachable DNS
/// servers alone take 10 s.
const GETENT_TIMEOUT: Duration = Duration::from_secs(15);

/// Prevents all later name lookups from loading an NSS module. Call it before the first thread starts.
pub fn keep_to_files() {
    static ONCE: Once = Once::new();
    ONCE.call_once(configure);
}

#[cfg(not(target_env = "gnu"))]
fn configure() {}

#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "glibc has no other way to keep a static program from loading modules")]
fn configure() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    let databases =
        [(c"passwd", c"files"), (c"group", c"files"), (c"initgroups", c"files"), (c"hosts", c"files dns")];
    for (database, services) in databases {
        // SAFETY: both arguments are NUL-terminated strings, and glibc copies them. The call fails only if
        // memory runs out.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}

/// A user's entry in the password database.
struct Entry {
    name: String,
    home: PathBuf,
}

fn own_entry() -> Option<&'static Entry> {
    static OWN: OnceLock<Option<Entry>> = OnceLock::new();
    OWN.get_or_init(|| {
        keep_to_files();
        let uid = geteuid();
        match User::from_uid(uid) {
            Ok(Some(user)) => Some(Entry { name: user.name, home: user.dir }),
            _ => getent_user(uid),
        }
    })
    .as_ref()
}

fn getent_user(uid: Uid) -> Option<Entry> {
    let lookup = std::process::Command::new("getent").args(["passwd", &uid.to_string()]).output().ok()?;
    parse_entry(&String::from_utf8_lossy(&lookup.stdout))
}

fn parse_entry(line: &str) -> Option<Entry> {
    let fields: Vec<&str> = line.trim_end().split(':').collect();
    let (name, home) = (*fields.first()?, *fields.get(5)?);
    (!name.is_empty()).then(|| Entry { name: name.into(), home: home.into() })
}

/// Returns the id of the group with this name or number.
pub fn group_id(name: &str) -> Option<u32> {
    keep_to_files();
    if let Ok(Some(group)) = Group::from_name(name) {
        return Some(group.gid.as_raw());
    }
    name.parse().ok().or_else(|| {
        let lookup = std::process::Command::new("getent").args(["group", name]).output().ok()?;
        String::from_utf8_lossy(&lookup.stdout).split(':').nth(2)?.parse().ok()
    })
}

/// Returns the name of the effective user. Falls back to `$USER`, and then to a text such as `uid 1234`.
pub fn user_name() -> String {
    let given = || std::env::var("USER").ok().filter(|name| !name.is_empty());
    let entry = own_entry().map(|entry| entry.name.clone());
    entry.or_else(given).unwrap_or_else(|| format!("uid {}", geteuid()))
}

/// Returns `$HOME`, or else the home directory from the password database.
pub fn home() -> Option<PathBuf> {
    let given = std::env::var_os("HOME").map(PathBuf::from).filter(|home| !home.as_os_str().is_empty());
    given.or_else(|| Some(own_entry()?.home.clone()))
}

/// Resolves a host name, using `getent` if files and DNS do not know it.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    keep_to_files();
    let unknown = match lookup_host((host, port)).await {
        Ok(found) => return Ok(found.collect()),
        Err(error) => error,
    };
    match resolve_with_nss_modules(host).await {
        found if found.is_empty() => Err(unknown),
        found => Ok(found.into_iter().map(|address| SocketAddr::new(address, port)).collect()),
    }
}

/// Connects to the first address of `host` that accepts the connection.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(addresses(host, port).await?.as_slice()).await
}

async fn resolve_with_nss_modules(host: &str) -> Vec<IpAddr> {
    let text = std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
    if !has_modules_for_hosts(&text) {
        return Vec::new();
    }
    let mut getent = tokio::process::Command::new("getent");
    getent.args(["ahosts", host]).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(GETENT_TIMEOUT, getent.output()).await {
        Ok(Ok(output)) => parse_addresses(&String::from_utf8_lossy(&output.stdout)),
        _ => Vec::new(),
    }
}

/// Returns whether this `nsswitch.conf` lists any source for hosts other than files and DNS.
fn has_modules_for_hosts(nsswitch: &str) -> bool {
    let line = nsswitch.lines().find_map(|line| line.trim_start().strip_prefix("hosts:"));
    let line = line.unwrap_or_default().split('#').next().unwrap_or_default();
    let mut is_action = false;
    line.split_whitespace().any(|word| {
        // Skip actions such as `[!UNAVAIL=return]`, which may contain spaces.
        is_action |= word.starts_with('[');
        let is_service = !is_action;
        is_action &= !word.ends_with(']');
        is_service && !matches!(word, "files" | "dns")
    })
}

/// Parses the output of `getent ahosts`, which has one line for each address and socket type. Link-local
/// addresses that name an interface are skipped.
fn parse_addresses(output: &str) -> Vec<IpAddr> {
    let mut found: Vec<IpAddr> = Vec::new();
    for address in output.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()) {
        if !found.contains(&address) {
            found.push(address);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn getent_is_needed_only_if_nsswitch_lists_extra_modules() {
        let check = |line: &str, want: bool| {
            let text = format!("# hosts: mdns\npasswd: files sss\n{line}\n");
            assert_eq!(has_modules_for_hosts(&text), want, "{line}");
        };
        check("hosts: files dns", false);
        check("hosts:files [ NOTFOUND = return ] dns # myhostname", false);
        check("", false);
        check("hosts: files mdns4_minimal [NOTFOUND=return] dns", true);
        check("  hosts: files resolve [!UNAVAIL=return] dns", true);
    }

    #[test]
    fn getent_output_is_parsed() {
        let output = "::1             STREAM localhost\n::1             DGRAM  \n127.0.0.1 STREAM x\nfe80::1%eth0 STREAM\n";
        let want: Vec<IpAddr> = vec!["::1".parse().unwrap(), "127.0.0.1".parse().unwrap()];
        assert_eq!(parse_addresses(output), want);
        let ann = parse_entry("ann:x:54321:54321:Ann:/home/ann:/bin/sh\n").unwrap();
        assert_eq!((ann.name.as_str(), ann.home), ("ann", "/home/ann".into()));
        assert!(parse_entry("").is_none());
    }

    #[tokio::test]
    async fn an_address_or_a_name_in_the_hosts_file_resolves_locally() {
        assert_eq!(addresses("127.0.0.3", 9).await.unwrap(), ["127.0.0.3:9".parse().unwrap()]);
        assert!(addresses("localhost", 9).await.unwrap().iter().all(|found| found.ip().is_loopback()));
        assert!(addresses("nobody.invalid", 9).await.is_err());
    }
}
