//! Judges whether Prometheus can read a node's metrics. Its rules and receivers are outside dkc, so only a
//! backup node's webhook can pass this topic.

use dkc_base::ids::ClusterName;
use dkc_inventory::observed::HostFacts;

use super::item::Item;
use super::ports::Listener;

/// `is_shared` says that another node on the host has the same metrics port.
pub(crate) fn judge(name: &ClusterName, metrics: &Listener, facts: &HostFacts, is_shared: bool) -> Item {
    let Listener { host, port, .. } = metrics;
    if facts.listener_on(host, *port).is_none() && !facts.listening.is_empty() {
        Item::fail(format!("nothing listens on the metrics port {port}"), format!("logs -n {name}"))
    } else if is_shared {
        Item::warn(
            format!("shares the metrics port {port} with another node, and only one can use it"),
            format!("give each a host of its own, or each cluster its own ports: show config -c {name}"),
        )
    } else {
        Item::unknown(
            "whether Prometheus reads the metrics, and whether its alerts reach anyone",
            format!(
                "load these files into Prometheus, and test an alert: prometheus -n {name} --to monitoring"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::super::ports::Purpose;
    use super::*;

    #[test]
    fn an_open_metrics_port_is_needed_but_proves_no_alert() {
        let name = "c0".parse().unwrap();
        let facts = HostFacts { listening: ["0.0.0.0:1".to_owned()].into(), ..HostFacts::default() };
        let on =
            |port| Listener { purpose: Purpose::Metrics, host: "0.0.0.0".into(), port, is_protected: true };
        judge(&name, &on(2), &facts, false).assert(Grade::Fail, "nothing listens");
        judge(&name, &on(1), &facts, true).assert(Grade::Warn, "shares");
        judge(&name, &on(1), &facts, false).assert(Grade::Warn, "cannot know");
    }
}
