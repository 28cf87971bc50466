//! Opens a connection to an upstream, with TLS and a password if they are configured.

use dkc_base::ids::NodeAddress;
use dkc_cluster::config::UpstreamAccess;
use dkc_net::redis_client::{ClientTls, Stream, connect, log_in};
use dkc_platform::secrets;

const PASSWORD_FILE_MAX_BYTES: usize = 4096;

/// Connects and logs in. `access.sentinel` is set if the server is a Sentinel that gets its primary's
/// password. A refused password is then ignored, because a Sentinel often requires none.
pub(crate) async fn open(address: &NodeAddress, access: &UpstreamAccess) -> Result<Box<dyn Stream>, String> {
    let tls = match &access.ca_file {
        Some(path) => {
            Some(ClientTls::with_trusted(&read(path).await?).map_err(|reason| format!("{path}: {reason}"))?)
        }
        None => None,
    };
    let mut stream = connect(address, tls).await?;
    if let Some(path) = &access.password_file {
        let password = read_password(path).await?;
        let refusal = log_in(&mut stream, access.user.as_deref(), password.as_bytes()).await?;
        if let Some(word) = refusal.filter(|_| access.sentinel.is_none()) {
            return Err(format!("it refuses the password of {path} ({word})"));
        }
    }
    Ok(stream)
}

async fn read(path: &str) -> Result<Vec<u8>, String> {
    let text =
        tokio::fs::read(path).await.map(|bytes| dkc_base::saved_text::decode_lossy(&bytes).into_bytes());
    text.map_err(|error| format!("cannot read {path}: {error}"))
}

async fn read_password(path: &str) -> Result<String, String> {
    let file = std::path::PathBuf::from(path);
    let read =
        tokio::task::spawn_blocking(move || secrets::read_first_line(&file, PASSWORD_FILE_MAX_BYTES)).await;
    let read = read.unwrap_or_else(|error| Err(error.into()));
    read.map_err(|error| format!("cannot read {path}: {error}"))
}
