//! Validates values that have no type of their own in `dkc_base`: users, groups, directories, host keys and
//! listen addresses. The same rules apply to commands and to the inventory file.

use std::net::SocketAddr;

use dkc_cluster::config::Pair;

use super::EditError;
use crate::deployment::render::SOCKET_PATH_MAX_BYTES;

/// The maximum length of a login user, host group or zone name.
const WORD_MAX_BYTES: usize = 64;

fn invalid_value_error(subject: &str, word: &str, rule: &str) -> EditError {
    let word: String = word.chars().take(80).collect();
    EditError::BadValue { what: format!("{subject} '{word}'"), rule: rule.into() }
}

/// Refuses `word` unless it is valid. `rule` describes the valid values.
fn require(is_valid: bool, subject: &str, word: &str, rule: &str) -> Result<(), EditError> {
    if is_valid { Ok(()) } else { Err(invalid_value_error(subject, word, rule)) }
}

/// Validates a login name. Directories have names such as `CORP\rita` and `joe e@corp`, and SSH gateways put
/// the target into the name, as in `rita:db1`.
pub(crate) fn check_user(user: &str) -> Result<(), EditError> {
    let begins_well = user.starts_with(|c: char| c.is_alphanumeric() || c == '_');
    let is_well_formed = user.chars().all(|c| c.is_alphanumeric() || r"_.-$@\+:#/= ".contains(c))
        && !user.ends_with([' ', '\\']);
    let rule = r"letters, digits, inner spaces and _ . - @ $ \ + : # / =, starting with a letter, digit or _";
    require(begins_well && is_well_formed && user.len() <= WORD_MAX_BYTES, "user", user, rule)
}

/// Validates the name of a host group or a zone.
pub(crate) fn check_group(group: &str) -> Result<(), EditError> {
    let is_well_formed = group.chars().all(|c| c.is_ascii_alphanumeric() || "_.:-".contains(c));
    let rule = "letters, digits and _ . : -, at most 64";
    require(
        is_well_formed && !group.is_empty() && group.len() <= WORD_MAX_BYTES,
        "group or zone",
        group,
        rule,
    )
}

/// Validates a directory path. Paths appear in systemd units, argument lists and links, so characters with a
/// special meaning there are refused.
pub(crate) fn check_data_dir(dir: &str) -> Result<(), EditError> {
    let is_well_formed = dir.chars().all(|c| c.is_ascii_alphanumeric() || "/_.+-=@,~".contains(c));
    let climbs = dir.split('/').any(|part| part == ".." || part == ".");
    let is_deep = dir.trim_matches('/').contains(|c: char| c != '/');
    let rule = "an absolute path without spaces or '..', not '/' itself";
    require(dir.starts_with('/') && is_deep && is_well_formed && !climbs, "data directory", dir, rule)
}

/// Validates a host key fingerprint, in the form that `ssh-keygen -l` prints.
pub(crate) fn check_pin(pin: &str) -> Result<(), EditError> {
    let digest = pin.strip_prefix("SHA256:").unwrap_or_default();
    let is_base64 = digest.chars().all(|c| c.is_ascii_alphanumeric() || c == '+' || c == '/');
    let rule = "SHA256: and 43 letters, as ssh-keygen -l prints it";
    require(digest.len() == 43 && is_base64, "host key", pin, rule)
}

/// Validates a pair's listen address. It must be a loopback address or a Unix socket, unless the pair
/// requires a password.
pub(crate) fn check_listen(pair: &Pair) -> Result<(), EditError> {
    let listen = pair.listen.as_str();
    if listen.starts_with('/') {
        check_data_dir(listen)?;
        let rule = "a path of at most 107 bytes";
        return require(listen.len() <= SOCKET_PATH_MAX_BYTES, "socket", listen, rule);
    }
    let address: SocketAddr = listen.parse().map_err(|_| {
        invalid_value_error(
            "listener",
            listen,
            "an IP address and port such as 127.0.0.1:11211, or an absolute path",
        )
    })?;
    require(address.port() != 0, "listener", listen, "the port is a number from 1 to 65535")?;
    if address.ip().is_loopback() || pair.password_sha256.is_some() {
        Ok(())
    } else {
        Err(EditError::NotLoopback { listen: listen.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::check_user;

    #[test]
    fn login_names_of_directories_and_gateways_are_valid() {
        for user in [r"CORP\rita", "CORP+rita", "joe e@corp.example", "rita:db1", "rené"] {
            assert!(check_user(user).is_ok(), "{user}");
        }
        for user in ["", "-oX=y", "a ", "a\\", "a\nb", "a;b", "a'b", "a$(b)", "a%h"] {
            assert!(check_user(user).is_err(), "{user}");
        }
    }
}
