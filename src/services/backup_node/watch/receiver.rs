//! Writes the bodies that Slack's incoming webhooks and Alertmanager's API accept.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use dkc_inventory::calendar::to_the_second;
use serde_json::{Value, json};

use super::alerts::{Alert, Alerts};
use super::problem::Level;

const ALERTMANAGER_PATH: &str = "/api/v2/alerts";
/// This keeps a message far below the 40,000 characters at which Slack cuts it off.
const ALERTS_PER_MESSAGE_MAX: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Receiver {
    Slack,
    Alertmanager,
}

impl Receiver {
    pub fn of(url: &str) -> Receiver {
        let path = url.split(['?', '#']).next().unwrap_or(url).trim_end_matches('/');
        if path.ends_with(ALERTMANAGER_PATH) { Receiver::Alertmanager } else { Receiver::Slack }
    }

    /// Returns the first message. For Alertmanager it is an alert that has already ended, which wakes nobody.
    pub fn greeting(self, cluster: &str, now_ms: u64) -> Value {
        let text = format!("dkc watches the cluster {cluster}, and posts its problems here.");
        let time = to_the_second(now_ms.saturating_sub(60_000));
        match self {
            Receiver::Slack => slack_message(&text),
            Receiver::Alertmanager => json!([{
                "labels": { "alertname": "DkcWatching", "cluster": cluster, "severity": "info" },
                "annotations": { "summary": text }, "startsAt": time, "endsAt": time,
            }]),
        }
    }

    /// Returns the next body, if there is anything to post, and the unsent alerts that it covers.
    pub fn message(self, cluster: &str, alerts: &Alerts, is_repeat_due: bool) -> Option<(Value, Vec<Alert>)> {
        match self {
            Receiver::Slack => {
                let sent = alerts.unsent.chunks(ALERTS_PER_MESSAGE_MAX).next()?;
                let lines = sent.iter().map(|alert| match (&alert.problem.advice, alert.ended_ms) {
                    (Some(advice), None) => format!("{}\n    try: {advice}", alert.line(cluster)),
                    _ => alert.line(cluster),
                });
                Some((slack_message(&lines.collect::<Vec<_>>().join("\n")), sent.to_vec()))
            }
            Receiver::Alertmanager => {
                // Alertmanager takes states, so only the last one of each problem counts.
                let newest: BTreeMap<&String, &Alert> =
                    alerts.unsent.iter().chain(alerts.firing()).map(|alert| (&alert.id, alert)).gather();
                let is_due = !alerts.unsent.is_empty() || (is_repeat_due && !newest.is_empty());
                let body: Value = newest.values().map(|alert| alertmanager_alert(cluster, alert)).collect();
                is_due.then(|| (body, alerts.unsent.clone()))
            }
        }
    }
}

fn slack_message(text: &str) -> Value {
    json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"), "mrkdwn": false })
}

fn alertmanager_alert(cluster: &str, Alert { id, problem, began_ms, ended_ms }: &Alert) -> Value {
    let severity = if problem.severity == Level::Outage { "critical" } else { "warning" };
    let mut alert = json!({
        "labels": {
            "alertname": "DkcProblem", "cluster": cluster, "severity": severity, "effect": problem.severity,
            "problem": id,
        },
        "annotations": { "summary": problem.summary(cluster) },
        "startsAt": to_the_second(*began_ms),
    });
    if !problem.subject.is_empty() {
        alert["labels"]["subject"] = json!(problem.subject);
    }
    if let Some(advice) = &problem.advice {
        alert["annotations"]["description"] = json!(format!("try: {advice}"));
    }
    if let Some(ended_ms) = *ended_ms {
        // Alertmanager refuses an alert that ends before it starts.
        alert["endsAt"] = json!(to_the_second(ended_ms.max(*began_ms)));
    }
    alert
}

#[cfg(test)]
mod tests {
    use super::super::problem::tests::problem;
    use super::*;

    #[test]
    fn slack_gets_each_change_escaped_and_alertmanager_gets_firing_alerts_again() {
        let [slack, manager] =
            ["https://h/services/T/B/x", "http://h:9093/api/v2/alerts?x"].map(Receiver::of);
        let body = |receiver: Receiver, alerts: &Alerts, is_repeat_due: bool| {
            receiver.message("c0", alerts, is_repeat_due).map(|(body, _)| body)
        };
        let mut alerts = Alerts::default();
        assert_eq!(body(manager, &alerts, true), None);
        for now_ms in [0, 15_000] {
            alerts.observe(vec![problem("<!here> & more")], true, now_ms);
        }
        let summary = "c0 No.2: &lt;!here&gt; &amp; more";
        assert_eq!(body(slack, &alerts, false).unwrap()["text"], format!("[weak] {summary}\n    try: fix"));
        let mut want = json!([{
            "labels": {
                "alertname": "DkcProblem", "cluster": "c0", "severity": "warning", "effect": "weak",
                "subject": "No.2", "problem": alerts.unsent[0].id,
            },
            "annotations": { "summary": "c0 No.2: <!here> & more", "description": "try: fix" },
            "startsAt": "1970-01-01T00:00:00Z",
        }]);
        assert_eq!(body(manager, &alerts, false).unwrap(), want);
        alerts.unsent.clear();
        assert_eq!((body(slack, &alerts, true), body(manager, &alerts, false)), (None, None));
        assert_eq!(body(manager, &alerts, true).unwrap(), want);
        for now_ms in [20_000, 35_000] {
            alerts.observe(Vec::new(), true, now_ms);
        }
        want[0]["endsAt"] = json!("1970-01-01T00:00:20Z");
        assert_eq!(body(manager, &alerts, false).unwrap(), want);
        assert_eq!(body(slack, &alerts, false).unwrap()["text"], format!("[resolved] {summary}"));
    }
}
