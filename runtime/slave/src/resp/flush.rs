//! Implements `FLUSHDB` and `FLUSHALL`.
//!
//! *Invariant:* `FLUSHALL` empties exactly the databases that the client may select.

use dkc_base::ids::Namespace;
use dkc_kv::Value;
use dkc_platform::concurrent::join_all;
use dkc_router::RouteError;

use super::Resp;
use super::connection::permission_probe;
use crate::databases::{DATABASES, namespace_of};
use crate::protocol::partly_done;

pub(super) const FLUSH_ALL: &str = "flushall";

impl Resp {
    pub(super) async fn flush(&self, namespace: &Namespace) -> Result<Value, RouteError> {
        self.service.flush(namespace, 0).await?;
        self.service.common.clients.announce_flush();
        Ok(Value::OKAY)
    }

    /// Empties the selected database first. If a standby or an upstream refuses that, nothing has changed.
    pub(super) async fn flush_all(&self) -> Result<Value, RouteError> {
        self.service.flush(&self.namespace, 0).await?;
        self.flush_other_databases().await
    }

    /// Completes a `FLUSHALL` that has already emptied the selected database.
    pub(super) async fn flush_other_databases(&self) -> Result<Value, RouteError> {
        let asked = self.service.twin_pairs.ask_about_all().await;
        let others: Vec<Namespace> = (0..DATABASES)
            .filter(|number| *number != self.database)
            .filter_map(|number| namespace_of(&self.service.namespace, number).ok())
            .filter(|namespace| asked.is_ok() && self.admission.may_open(namespace))
            .collect();
        let flushed = join_all(others.into_iter().map(|namespace| self.flush_if_allowed(namespace))).await;
        self.service.common.clients.announce_flush();
        asked.and(flushed.into_iter().collect::<Result<(), RouteError>>()).map_err(partly_done)?;
        Ok(Value::OKAY)
    }

    async fn flush_if_allowed(&self, namespace: Namespace) -> Result<(), RouteError> {
        match self.service.router.execute(permission_probe(&namespace)).await {
            Ok(_) => self.service.flush(&namespace, 0).await,
            Err(RouteError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
