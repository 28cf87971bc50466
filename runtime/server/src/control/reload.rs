//! Applies reloaded parameters to a running server. Components that keep their own copy of a parameter are
//! updated here. The others, such as merges and persistence, call `LocalNode::parameters` at each use.

use std::time::Duration;

use dkc_cluster::config::{ConfigChange, Parameters};
use dkc_node::config::ReloadError;

use super::ServerControl;

impl ServerControl {
    pub(super) async fn reload(&self) -> Result<ConfigChange, ReloadError> {
        let reload = self.server.local().in_use().read_again().await?;
        reload.take_over(|config| self.apply(&config.parameters))?;
        self.server.transport().set_moved(&reload.wanted.moved);
        self.router.set_moved(&reload.wanted.moved);
        let (local, parameters) = (self.server.local(), &reload.wanted.parameters);
        self.server.transport().set_format_hold(parameters.format_hold());
        local.tuning().set_memcached_value_max_bytes(parameters.memcached_value_max_bytes());
        Ok(reload.change)
    }

    fn apply(&self, parameters: &Parameters) {
        let server = &self.server;
        server.local().tuning().set(parameters);
        server.disk().log().set_segment_bytes(parameters.log_segment_bytes);
        self.router.set_deadline(Duration::from_millis(parameters.request_deadline_ms));
        server.transport().sending.set_bytes_per_s(parameters.merge_bytes_per_s);
        server.connections().set_max(parameters.connections_max);
    }
}
