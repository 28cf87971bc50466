//! Enrols this machine at one of the servers that the token lists. Temporary errors are retried, because a
//! machine that has just booted may have no route or a wrong clock, and the cluster may be in an election. A
//! refusal is final.

use std::time::Duration;

use dkc_cluster::token::JoinToken;
use dkc_net::enrol::{EnrolError, EnrolmentGrant, enrol};
use dkc_platform::retry::Retry;

use super::{JoinError, StagedKey};

/// The time limit for retries.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
/// Pause after all servers were asked.
const PAUSE: Duration = Duration::from_secs(1);

/// Asks the servers in turn. A refusal counts only after all servers were asked, because a lagging server may
/// not know the token yet.
pub async fn enrol_somewhere(token: &JoinToken, key: &StagedKey) -> Result<EnrolmentGrant, JoinError> {
    enrol_within(token, key, RETRY_TIME_MAX).await
}

async fn enrol_within(
    token: &JoinToken,
    key: &StagedKey,
    limit: Duration,
) -> Result<EnrolmentGrant, JoinError> {
    let request = key.request()?;
    let mut retry = Retry::within(limit.saturating_sub(PAUSE), PAUSE);
    loop {
        let mut errors = Vec::new();
        for server in &token.servers {
            match enrol(token, server, &request).await {
                Ok(enrolled) => return Ok(enrolled),
                Err(error) => errors.push(error),
            }
        }
        if let Some(at) = errors.iter().position(EnrolError::is_final) {
            return Err(JoinError::Refused(errors.swap_remove(at)));
        }
        if !retry.pause().await {
            return Err(JoinError::NotNow(errors));
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::token::{Secret, TokenId};

    use super::*;

    #[test]
    fn an_unreachable_cluster_is_reported_with_every_server_and_without_the_secret() {
        let folder = tempfile::tempdir().expect("a folder");
        let key = StagedKey::at(&folder.path().join("key.pem")).expect("a key");
        // No process listens there.
        let servers =
            vec!["127.0.0.1:1".parse().expect("an address"), "127.0.0.2:1".parse().expect("an address")];
        let token = JoinToken {
            cluster: "11111111-1111-4111-8111-111111111111".parse().expect("an id"),
            id: TokenId(uuid::Uuid::nil()),
            secret: Secret([0xa5; 32]),
            authorities: vec![[3; 32]],
            servers,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let error =
            runtime.block_on(enrol_within(&token, &key, Duration::ZERO)).expect_err("nobody is there");
        let message = error.to_string();
        assert!(
            message.contains("127.0.0.1:1") && message.contains("127.0.0.2:1") && !message.contains("165"),
            "{message}"
        );
        assert_eq!(error.exit_status(), 1, "a service manager tries again");
    }
}
