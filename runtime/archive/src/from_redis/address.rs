//! Parses the URL of a source: `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][,HOST[:PORT]…][/DATABASE]`.
//!
//! *Invariant:* no error and no text form contains the password.

use std::fmt;
use std::str::FromStr;

use dkc_base::ids::NodeAddress;
use dkc_base::text::join;
use dkc_resp::topology::host_and_port;
use percent_encoding::percent_decode_str;

const PORT_DEFAULT: u16 = 6379;

/// The addresses and credentials of a source.
#[derive(Clone, PartialEq, Eq)]
pub struct SourceUrl {
    /// The server, or several Sentinels or cluster nodes. Never empty.
    pub addresses: Vec<NodeAddress>,
    pub has_tls: bool,
    pub user: Option<String>,
    pub password: Option<String>,
    /// The only database to move. `None` moves all of them.
    pub database: Option<u64>,
}

impl FromStr for SourceUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<SourceUrl, String> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("redis", text.trim()));
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err("it must start with redis://, or with rediss:// for TLS".into()),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // Like redis-cli, take a single word for the password.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        if rest.contains('?') {
            return Err("it has a query; use the options of this command instead".into());
        }
        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = Some(database.trim_end_matches('/')).filter(|number| !number.is_empty());
        Ok(SourceUrl {
            addresses: hosts.split(',').map(address).collect::<Result<_, _>>()?,
            has_tls,
            user: percent_decode(user),
            password: percent_decode(password),
            database: database.map(str::parse).transpose().map_err(|_| "its database is not a number")?,
        })
    }
}

fn address(text: &str) -> Result<NodeAddress, String> {
    let (host, port) = host_and_port(text.trim()).map_err(|_| "its address is not HOST or HOST:PORT")?;
    Ok(NodeAddress { host, port: port.unwrap_or(PORT_DEFAULT) })
}

/// Replaces each `%XX`. A percent sign without two hexadecimal digits stands for itself.
fn percent_decode(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| percent_decode_str(text).decode_utf8_lossy().into_owned())
}

impl fmt::Display for SourceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.has_tls { "rediss" } else { "redis" }, join(&self.addresses, ","))?;
        self.database.map_or(Ok(()), |database| write!(f, "/{database}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn urls_are_read_as_clients_write_them() {
        for (text, shown, user, password) in [
            ("redis://old", "redis://old:6379", None, None),
            ("redis://::1", "redis://[::1]:6379", None, None),
            ("redis://fd00::8020/2", "redis://[fd00::8020]:6379/2", None, None),
            (" old:7000/ ", "redis://old:7000", None, None),
            ("REDISS://:p%40ss%@[::1]/3", "rediss://[::1]:6379/3", None, Some("p@ss%")),
            ("valkey://ann:a/b@c@h1:1, h2:2", "redis://h1:1,h2:2", Some("ann"), Some("a/b@c")),
            ("redis://secret@h", "redis://h:6379", None, Some("secret")),
        ] {
            let url: SourceUrl = text.parse().unwrap();
            assert_eq!(
                (url.to_string().as_str(), url.user.as_deref(), url.password.as_deref()),
                (shown, user, password)
            );
        }
        for bad in [
            "",
            "http://h",
            "redis://:secret@",
            "redis://:secret",
            "redis://h/x",
            "redis://h?password=secret",
        ] {
            assert!(bad.parse::<SourceUrl>().is_err_and(|why| !why.contains("secret")), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn the_text_form_of_any_url_parses_to_the_same_addresses(text in "(redis://)?[a1:@%,/\\[\\]é ]{0,12}") {
            if let Ok(url) = text.parse::<SourceUrl>() {
                prop_assert!(url.to_string().parse::<SourceUrl>().is_ok_and(|again| again.addresses == url.addresses));
            }
        }
    }
}
