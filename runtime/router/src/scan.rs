//! Lists the keys of one tablet.

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_kv::{Command, Read, Reply};

use crate::{RouteError, Router};

impl Router {
    /// Returns one page of a [`Read::Scan`], and the position of the next one. The page may also have keys
    /// without the prefix, because a server that refuses the prefix is asked for all keys.
    pub async fn scan(
        &self,
        tablet: TabletId,
        (namespace, prefix): (&Namespace, &[u8]),
        after: Bytes,
        limit: u32,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RouteError> {
        let ask = |prefix: &[u8]| {
            let (namespace, prefix) = (namespace.clone(), Bytes::copy_from_slice(prefix));
            self.execute_on(
                tablet,
                Command::Read(Read::Scan { namespace, prefix, after: after.clone(), limit }),
            )
        };
        let reply = match ask(prefix).await {
            Err(RouteError::Refused(_)) if !prefix.is_empty() => ask(&[]).await,
            reply => reply,
        };
        match reply? {
            Reply::Keys { keys, next } => Ok((keys, next)),
            other => Err(RouteError::Refused(format!("the tablet answered a scan with {other:?}"))),
        }
    }
}
