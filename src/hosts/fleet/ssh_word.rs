//! Splits `[USER@]HOST[:PORT]` as ssh does, with or without `ssh://`.

pub(crate) struct SshWord<'a> {
    pub is_url: bool,
    pub user: Option<&'a str>,
    /// The host and its port, as they were written.
    pub endpoint: &'a str,
}

impl<'a> SshWord<'a> {
    pub(crate) fn parse(word: &'a str) -> SshWord<'a> {
        let url = word.strip_prefix("ssh://").map(|rest| rest.trim_end_matches('/'));
        let (user, endpoint) = split_user(url.unwrap_or(word));
        SshWord { is_url: url.is_some(), user, endpoint }
    }

    /// Validates neither part, because ssh accepts more names than the inventory.
    pub(crate) fn host_and_port(&self) -> (&'a str, Option<&'a str>) {
        if let Some((host, port)) = self.endpoint.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            return (host, port.strip_prefix(':'));
        }
        match self.endpoint.rsplit_once(':') {
            // An IPv6 address without brackets has no port.
            Some((host, port)) if !host.contains(':') => (host, Some(port)),
            _ => (self.endpoint, None),
        }
    }
}

/// Splits `USER@HOST`. A user of a directory service has an `@` of its own. `@NAME` is a group.
pub(crate) fn split_user(word: &str) -> (Option<&str>, &str) {
    match word.rsplit_once('@') {
        Some((user, name)) if !user.is_empty() => (Some(user), name),
        _ => (None, word),
    }
}
