//! Collects the figures of all databases that a client may select, for `INFO`.
//!
//! *Invariant:* a figure is `None` unless it covers all of them.

use dkc_base::ids::Namespace;
use dkc_kv::expiry_counts::ExpiryCounts;
use dkc_platform::concurrent::join_all;
use dkc_router::RouteError;

use crate::databases::{DATABASES, namespace_of};
use crate::keys::with_stats_timeout;
use crate::resp::Resp;

pub(super) struct Database {
    pub number: u32,
    pub namespace: Namespace,
    pub keys: u64,
    pub bytes: u64,
    pub expiry: Option<ExpiryCounts>,
    pub evicted: Option<u64>,
}

impl Resp {
    /// Returns `None` if a tablet does not count its keys in time. `expiry` and `evicted` are read on
    /// request.
    pub(super) async fn databases(&self, wants_expiry: bool, wants_evicted: bool) -> Option<Vec<Database>> {
        with_stats_timeout(self.service.twin_pairs.ask_about_all()).await?.ok()?;
        let named =
            (0..DATABASES).filter_map(|it| Some((it, namespace_of(&self.service.namespace, it).ok()?)));
        let open = Vec::from_iter(named.filter(|(_, namespace)| self.admission.may_open(namespace)));
        let read = |(number, namespace): (u32, Namespace)| async move {
            let (service, namespace) = (&self.service, &self.service.router.resolve(&namespace));
            let (keys, bytes) = match with_stats_timeout(service.count(namespace)).await? {
                Ok(counted) => counted,
                // The slave's certificate is not for this database.
                Err(RouteError::Refused(_)) if number != self.database => return Some(None),
                Err(_) => return None,
            };
            let (expiry, evicted) = futures::join!(
                async { wants_expiry.then(|| service.expiry_counts_for_stats(namespace))?.await },
                async { wants_evicted.then(|| service.evicted_for_stats(namespace))?.await },
            );
            Some(Some(Database { number, namespace: namespace.clone(), keys, bytes, expiry, evicted }))
        };
        let all: Option<Vec<_>> = join_all(open.into_iter().map(read)).await.into_iter().collect();
        Some(all?.into_iter().flatten().collect())
    }
}
