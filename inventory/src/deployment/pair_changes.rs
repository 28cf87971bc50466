//! Describes how a slave's pairs differ between two configurations, for plans and for other operators.

use dkc_cluster::config::Pair;

use crate::wanted::socket_users::socket_users;

/// Returns one clause for each difference, such as `127.0.0.1:6379 is removed`. A pair is identified by its
/// address.
pub(crate) fn pair_changes(before: &[Pair], after: &[Pair]) -> Vec<String> {
    let mut clauses = Vec::new();
    for old in before {
        match after.iter().find(|new| new.listen == old.listen) {
            Some(new) => {
                clauses.extend(differences(old, new).map(|change| format!("{} {change}", old.listen)))
            }
            None => clauses.push(format!("{} is removed", old.listen)),
        }
    }
    for new in after.iter().filter(|new| before.iter().all(|old| old.listen != new.listen)) {
        let password = if new.password_sha256.is_some() { " with a password" } else { "" };
        clauses.push(format!("{} is added for {}{password}", new.listen, new.namespace));
    }
    clauses
}

fn differences(old: &Pair, new: &Pair) -> impl Iterator<Item = String> + use<> {
    let password = match (old.password_sha256, new.password_sha256) {
        (Some(_), None) => Some("loses its password"),
        (None, Some(_)) => Some("gets a password and offers TLS"),
        (before, after) if before != after => Some("gets another password"),
        _ if old.old_password_sha256 == new.old_password_sha256 => None,
        _ if new.old_password_sha256.is_none() => Some("drops its old password"),
        _ => Some("accepts a second password"),
    };
    let namespace = (old.namespace != new.namespace)
        .then(|| format!("serves {} and no longer sees the keys of {}", new.namespace, old.namespace));
    let protocol = (old.protocol != new.protocol).then(|| format!("speaks {}", new.protocol.name()));
    let Pair { protocol: kind, password_sha256, old_password_sha256, .. } = *new;
    let normalized = Pair {
        protocol: kind,
        namespace: new.namespace.clone(),
        password_sha256,
        old_password_sha256,
        announce: new.announce.clone(),
        certificate: new.certificate.clone(),
        socket_access: new.socket_access.clone(),
        ..old.clone()
    };
    let options = (normalized != *new).then(|| "has other options".to_owned());
    let siblings = (old.emulate == new.emulate && old.announce != new.announce)
        .then(|| "announces other addresses".to_owned());
    let socket = socket_users(new).filter(|_| old.socket_access != new.socket_access);
    let socket = socket.map(|users| format!("is now {users}"));
    let certificate = (old.certificate != new.certificate).then(|| "presents another certificate".to_owned());
    [password.map(str::to_owned), socket, certificate, namespace, protocol, options, siblings]
        .into_iter()
        .flatten()
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::{PasswordHash, Protocol};

    use super::*;

    fn pair(listen: &str, namespace: &str, passwords: &[&str]) -> Pair {
        let hash = |at: usize| passwords.get(at).map(|text| PasswordHash::of(text.as_bytes()));
        let plain = Pair::new(listen, Protocol::Redis, namespace.parse().unwrap());
        Pair { password_sha256: hash(0), old_password_sha256: hash(1), ..plain }
    }

    #[test]
    fn every_change_of_a_pair_is_described_with_its_consequence() {
        let before = [pair("/a", "shop", &["new", "old"])];
        for (after, want) in [
            (before[0].clone(), ""),
            (pair("/a", "shop", &[]), "/a loses its password"),
            (pair("/a", "shop", &["third"]), "/a gets another password"),
            (pair("/a", "shop", &["new"]), "/a drops its old password"),
            (pair("/a", "web", &["new", "old"]), "/a serves web and no longer sees the keys of shop"),
            (Pair { staleness_max_ms: Some(500), ..before[0].clone() }, "/a has other options"),
            (pair("/b", "shop", &["third"]), "/a is removed, /b is added for shop with a password"),
        ] {
            assert_eq!(pair_changes(&before, &[after]).join(", "), want);
        }
    }
}
