//! Opens a connection to an upstream, with TLS and a password if they are configured.

use dkc_base::ids::NodeAddress;
use dkc_cluster::config::UpstreamAccess;
use dkc_net::redis_client::{ClientTls, Stream, connect, log_in};
use dkc_platform::secrets;

const PASSWORD_FILE_MAX_BYTES: usize = 4096;

/// Connects and logs in. `access.sentinel` is set if the server is a Sentinel that gets its primary's
/// password. A refused password is then ignored, because a Sentinel often requires none.
pub async fn open(address: &NodeAddress, access: &UpstreamAccess) -> Result<Box<dyn Stream>, String> {
    let tls = match &access.ca_file {
        Some(path) => {
            Some(ClientTls::with_trusted(&read(path).await?).map_err(|reason| format!("{path}: {reason}"))?)
        }
        None => None,
    };
    let mut stream = connect(address, tls).await?;
    if let Some(path) = &access.password_file {
        let file = read_secret(path).await?;
        let password = file.split(|byte| *byte == b'\n').next();
        let refusal = log_in(&mut stream, access.user.as_deref(), password.unwrap_or_default()).await?;
        if let Some(word) = refusal.filter(|_| access.sentinel.is_none()) {
            return Err(format!("it refuses the password of {path} ({word})"));
        }
    }
    Ok(stream)
}

async fn read(path: &str) -> Result<Vec<u8>, String> {
    let text = tokio::fs::read(path).await.map(dkc_base::saved_text::plain);
    text.map_err(|error| format!("cannot read {path}: {error}"))
}

async fn read_secret(path: &str) -> Result<Vec<u8>, String> {
    let file = std::path::PathBuf::from(path);
    let read = tokio::task::spawn_blocking(move || secrets::read_file(&file, PASSWORD_FILE_MAX_BYTES)).await;
    let read = read.unwrap_or_else(|error| Err(error.into()));
    read.map_err(|error| format!("cannot read {path}: {error}"))
}
