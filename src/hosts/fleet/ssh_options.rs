//! Defines the options of every ssh that dkc starts. They override the operator's configuration, so that only
//! dkc verifies host keys and nothing is forwarded.

use std::time::Duration;

/// Timeout of a query to an ssh process on this machine, such as a control master.
pub(crate) const MASTER_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL_S: u64 = 5;
/// ssh ends a connection that is silent for this long, also during the login.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(15);

/// Returns the option that sets [`SILENCE_LIMIT`], or `patience` if that is longer.
pub(crate) fn silence_option(patience: Duration) -> String {
    format!("ServerAliveCountMax={}", patience.max(SILENCE_LIMIT).as_secs().div_ceil(KEEPALIVE_INTERVAL_S))
}

/// Returns the options for a jump host, which only forwards one connection to the next host.
pub(crate) fn hop_options(is_interactive: bool) -> Vec<String> {
    let mut options = vec!["ControlMaster=no".into(), "ControlPath=none".into()];
    options.extend(options_of_every_connection(is_interactive));
    options
}

pub(crate) fn options_of_every_connection(is_interactive: bool) -> Vec<String> {
    let batch = if is_interactive { "no" } else { "yes" };
    vec![
        format!("BatchMode={batch}"),
        "StrictHostKeyChecking=yes".into(),
        "UserKnownHostsFile=/dev/null".into(),
        "GlobalKnownHostsFile=/dev/null".into(),
        "UpdateHostKeys=no".into(),
        "VerifyHostKeyDNS=no".into(),
        "CheckHostIP=no".into(),
        "NoHostAuthenticationForLocalhost=no".into(),
        "FingerprintHash=sha256".into(),
        "GSSAPIDelegateCredentials=no".into(),
        "NumberOfPasswordPrompts=1".into(),
        format!("ServerAliveInterval={KEEPALIVE_INTERVAL_S}"),
        "ForwardAgent=no".into(),
        "ForwardX11=no".into(),
        "Tunnel=no".into(),
        "PermitLocalCommand=no".into(),
        "RemoteCommand=none".into(),
        // A lower level hides the host's banner, which may have a link that the operator must open.
        "LogLevel=INFO".into(),
    ]
}
