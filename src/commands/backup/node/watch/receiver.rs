//! Writes the body that each kind of receiver asks for. The path of the URL tells the kind.
//!
//! *Invariant:* the text of a problem mentions nobody in a chat.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use dkc_inventory::calendar::to_the_second;
use dkc_inventory::troubles::{Kind, Severity};
use serde_json::{Value, json};

use super::alerts::{Alert, Alerts};

const ALERTS_PER_MESSAGE_MAX: usize = 10;
/// Discord accepts 2,000 characters, which is the lowest limit of the chats. The rest is for escapes.
const MESSAGE_MAX_BYTES: usize = 1_900;
const PAGERDUTY_SUMMARY_MAX_BYTES: usize = 1_024;
const PAGERDUTY_KEY_MAX_BYTES: usize = 255;
const MATTERMOST_ID_LENGTH: usize = 26;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Chat {
    /// Any unknown receiver gets this form too.
    Slack,
    Discord,
    Teams,
    Mattermost,
    Google,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Receiver<'a> {
    Chat(Chat),
    Alertmanager,
    PagerDuty { routing_key: &'a str },
}

impl<'a> Receiver<'a> {
    pub(crate) fn of(url: &'a str) -> Receiver<'a> {
        let (address, query) = url.split_once('?').unwrap_or((url, ""));
        let path = address.split('#').next().unwrap_or(address).trim_end_matches('/');
        match Vec::from_iter(path.split('/'))[..] {
            [.., "api", "v2", "alerts"] => Receiver::Alertmanager,
            [.., "v2", "enqueue"] => {
                let key = query.split(['&', '#']).find_map(|pair| pair.strip_prefix("routing_key="));
                Receiver::PagerDuty { routing_key: key.unwrap_or_default() }
            }
            [.., "api", "webhooks", id, _] | [.., "api", _, "webhooks", id, _]
                if id.parse::<u64>().is_ok() =>
            {
                Receiver::Chat(Chat::Discord)
            }
            [.., "triggers", "manual", "paths", "invoke"] => Receiver::Chat(Chat::Teams),
            [.., "v1", "spaces", _, "messages"] => Receiver::Chat(Chat::Google),
            [.., "hooks", id] if id.len() == MATTERMOST_ID_LENGTH => Receiver::Chat(Chat::Mattermost),
            _ => Receiver::Chat(Chat::Slack),
        }
    }

    /// Returns the URL to which a body goes. `url` is the configured one.
    pub(crate) fn address(self, url: &str, body: &Value) -> String {
        let url = url.split('#').next().unwrap_or(url);
        match self {
            // Without `wait`, Discord answers before it has stored the message.
            Receiver::Chat(Chat::Discord) if !url.contains("wait=") => {
                format!("{url}{}wait=true", if url.contains('?') { '&' } else { '?' })
            }
            Receiver::PagerDuty { .. } if body.get("event_action").is_none() => {
                url.replacen("/v2/enqueue", "/v2/change/enqueue", 1)
            }
            _ => url.to_owned(),
        }
    }

    /// Returns the first message. For a pager it is an alert that has already ended, which wakes nobody.
    pub(crate) fn greeting(self, cluster: &str, now_ms: u64) -> Value {
        let text = format!("dkc watches the cluster {cluster}, and posts its problems here.");
        let time = to_the_second(now_ms.saturating_sub(60_000));
        match self {
            Receiver::Chat(chat) => chat.message(&text),
            Receiver::Alertmanager => json!([{
                "labels": { "alertname": "DkcWatching", "cluster": cluster, "severity": "info" },
                "annotations": { "summary": text }, "startsAt": time, "endsAt": time,
            }]),
            Receiver::PagerDuty { routing_key } => {
                pagerduty_event(routing_key, cluster, "watching", "resolve")
            }
        }
    }

    /// Returns the next body, if there is anything to post, and how many of the unsent alerts it covers.
    pub(crate) fn message(
        self,
        cluster: &str,
        alerts: &Alerts,
        is_repeat_due: bool,
    ) -> Option<(Value, usize)> {
        match self {
            Receiver::Chat(chat) => {
                let mut lines =
                    alerts.unsent.iter().take(ALERTS_PER_MESSAGE_MAX).map(|alert| chat_lines(cluster, alert));
                let (mut text, mut count) = (lines.next()?, 1);
                while let Some(next) = lines.next().filter(|next| text.len() + next.len() < MESSAGE_MAX_BYTES)
                {
                    (text, count) = (format!("{text}\n{next}"), count + 1);
                }
                Some((chat.message(&text), count))
            }
            Receiver::Alertmanager => {
                // Alertmanager takes states, so only the last one of each problem counts.
                let newest: BTreeMap<&String, &Alert> =
                    alerts.unsent.iter().chain(alerts.firing()).map(|alert| (&alert.id, alert)).gather();
                let is_due = !alerts.unsent.is_empty() || (is_repeat_due && !newest.is_empty());
                let body: Value = newest.values().map(|alert| alertmanager_alert(cluster, alert)).collect();
                is_due.then_some((body, alerts.unsent.len()))
            }
            Receiver::PagerDuty { routing_key } => {
                Some((pagerduty_alert(routing_key, cluster, alerts.unsent.first()?), 1))
            }
        }
    }
}

/// Returns the URL at which a check of Healthchecks takes a failure, or `None` for any other heartbeat.
pub(crate) fn failure_signal(heartbeat: &str) -> Option<String> {
    let (address, query) = heartbeat.split_at(heartbeat.find('?').unwrap_or(heartbeat.len()));
    let address = address.trim_end_matches('/');
    let is_check = match Vec::from_iter(address.split('/'))[..] {
        [_, _, "hc-ping.com", _] | [_, _, "hc-ping.com", _, _] => true,
        [.., "ping", id] => uuid::Uuid::try_parse(id).is_ok(),
        _ => false,
    };
    is_check.then(|| format!("{address}/fail{query}"))
}

impl Chat {
    fn message(self, text: &str) -> Value {
        match self {
            Chat::Slack => {
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json!({ "text": text, "mrkdwn": false })
            }
            Chat::Discord => json!({ "content": code_block(text), "allowed_mentions": { "parse": [] } }),
            Chat::Mattermost => json!({ "text": code_block(text) }),
            // A space without width breaks up a mention.
            Chat::Google => json!({ "text": code_block(&text.replace("<users/", "<\u{200b}users/")) }),
            Chat::Teams => {
                // Unlike a text block, a run of text has no Markdown. A custom flow may read `text`.
                let block = |line| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": line }] });
                let card = json!({
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard",
                    "version": "1.2", "body": Value::from_iter(text.lines().map(block)),
                });
                let attachment = json!({
                    "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card,
                });
                json!({ "type": "message", "text": text, "attachments": [attachment] })
            }
        }
    }
}

fn code_block(text: &str) -> String {
    format!("```\n{}\n```", text.replace("```", "'''"))
}

fn shortened(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes - '…'.len_utf8()));
        text.push('…');
    }
    text
}

fn chat_lines(cluster: &str, alert: &Alert) -> String {
    let line = shortened(alert.line(cluster), MESSAGE_MAX_BYTES / 2);
    match (&alert.problem.advice, alert.ended_ms) {
        (Some(advice), None) => shortened(format!("{line}\n    try: {advice}"), MESSAGE_MAX_BYTES),
        _ => line,
    }
}

fn pager_severity(severity: Severity) -> &'static str {
    if severity == Severity::Outage { "critical" } else { "warning" }
}

fn pagerduty_event(routing_key: &str, cluster: &str, id: &str, action: &str) -> Value {
    json!({ "routing_key": routing_key, "event_action": action, "dedup_key": shortened(format!("dkc-{cluster}-{id}"), PAGERDUTY_KEY_MAX_BYTES) })
}

fn pagerduty_alert(routing_key: &str, cluster: &str, found: &Alert) -> Value {
    let Alert { id, problem, ended_ms, .. } = found;
    if ended_ms.is_some() {
        return pagerduty_event(routing_key, cluster, id, "resolve");
    }
    let payload = json!({
        "summary": shortened(found.summary(cluster), PAGERDUTY_SUMMARY_MAX_BYTES), "source": cluster,
        "custom_details": { "try": problem.advice },
    });
    // By default, an alert of any severity pages. A change event only appears in the service's timeline.
    if problem.severity == Severity::Notice {
        return json!({ "routing_key": routing_key, "payload": payload });
    }
    let mut event = pagerduty_event(routing_key, cluster, id, "trigger");
    event["payload"] = payload;
    event["payload"]["severity"] = json!(pager_severity(problem.severity));
    event
}

fn alertmanager_alert(cluster: &str, found: &Alert) -> Value {
    let Alert { id, problem, began_ms, ended_ms } = found;
    let severity = pager_severity(problem.severity);
    let mut alert = json!({
        "labels": {
            "alertname": "DkcProblem", "cluster": cluster, "severity": severity, "effect": problem.severity,
            "problem": id,
        },
        "annotations": { "summary": found.summary(cluster) },
        "startsAt": to_the_second(*began_ms),
    });
    // An alert that an earlier release has posted must keep its labels, or it would not be resolved.
    if problem.kind != Kind::Other {
        alert["labels"]["problem"] = json!(problem.id);
        alert["labels"]["kind"] = json!(problem.kind);
    }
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
    use super::super::alerts::tests::problem;
    use super::*;

    #[test]
    fn slack_gets_each_change_escaped_and_alertmanager_gets_firing_alerts_again() {
        let [slack, manager] =
            ["https://h/services/T/B/x", "http://h:9093/api/v2/alerts?x"].map(Receiver::of);
        let body = |receiver: Receiver<'_>, alerts: &Alerts, is_repeat_due: bool| {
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
                "subject": "No.2", "problem": "node_stopped:No.2:<!her", "kind": "node_stopped",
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

    #[test]
    fn only_a_check_of_healthchecks_has_a_failure_signal() {
        let own = format!("http://h/ping/{}", uuid::Uuid::nil());
        assert_eq!(failure_signal(&own), Some(format!("{own}/fail")));
        let by_slug = failure_signal("https://hc-ping.com/key/c0/?create=1");
        assert_eq!(by_slug.as_deref(), Some("https://hc-ping.com/key/c0/fail?create=1"));
        assert_eq!(["http://h/ping/c0", "https://h/api/push/x"].map(failure_signal), [None, None]);
    }

    fn firing(descriptions: &[&str]) -> Alerts {
        let mut alerts = Alerts::default();
        for now_ms in [0, 15_000] {
            alerts.observe(descriptions.iter().map(|what| problem(what)).collect(), true, now_ms);
        }
        alerts
    }

    #[test]
    fn each_chat_gets_its_own_body_in_which_text_mentions_nobody() {
        let alerts = firing(&["``` @all <users/all>"]);
        let body = |url: &str| Receiver::of(url).message("c0", &alerts, false).unwrap().0;
        let block = "```\n[weak] c0 No.2: ''' @all <users/all>\n    try: fix\n```";
        for url in ["https://h/api/webhooks/12/token?wait=true", "https://h/api/v10/webhooks/12/token"] {
            assert_eq!(body(url), json!({ "content": block, "allowed_mentions": { "parse": [] } }));
        }
        assert_eq!(body(&format!("https://h/hooks/{}", "a".repeat(26))), json!({ "text": block }));
        let google = json!({ "text": block.replace('<', "<\u{200b}") });
        assert_eq!(body("https://h/v1/spaces/A/messages?key=k&token=t"), google);
        let teams = body("https://h:443/workflows/1/triggers/manual/paths/invoke?sig=s");
        assert_eq!(teams["attachments"][0]["content"]["body"][1]["inlines"][0]["text"], "    try: fix");
        for url in ["https://h/api/webhooks/12/token/slack", "https://h/hooks/alerts", "https://h"] {
            assert_eq!(body(url)["mrkdwn"], false, "{url}");
        }
    }

    #[test]
    fn long_problems_are_shortened_and_divided_among_messages() {
        let long = ["a", "b", "c"].map(|first| format!("{first}{}", "é".repeat(3_000)));
        let alerts = firing(&long.each_ref().map(String::as_str));
        let (body, count) = Receiver::Chat(Chat::Discord).message("c0", &alerts, false).unwrap();
        let text = body["content"].as_str().unwrap();
        assert!(count == 1 && text.len() <= 2_000 && text.contains("é…\n    try: fix"), "{text}");
        let (body, count) =
            Receiver::Chat(Chat::Slack).message("c0", &alerts.without_details(), false).unwrap();
        assert!(count == 3 && !body.to_string().contains('é'), "{body}");
    }

    #[test]
    fn a_notice_pages_nobody_and_discord_confirms_a_message() {
        let url = "https://events.example/v2/enqueue?routing_key=k";
        for (severity, path) in [(Severity::Notice, "/v2/change/enqueue?"), (Severity::Weak, "/v2/enqueue?")]
        {
            let problem = dkc_inventory::troubles::Problem::new(Kind::Unknown, severity, "No.1", "is odd");
            let body =
                pagerduty_alert("k", "c0", &Alert { id: "a".into(), problem, began_ms: 0, ended_ms: None });
            assert!(Receiver::of(url).address(url, &body).contains(path), "{body}");
        }
        let url = "https://chat.example/api/webhooks/1/x?thread_id=2";
        assert_eq!(Receiver::of(url).address(url, &Value::Null), format!("{url}&wait=true"));
    }

    #[test]
    fn pagerduty_resolves_the_incident_that_it_has_triggered() {
        let (receiver, mut alerts) =
            (Receiver::of("https://h/v2/enqueue?routing_key=K"), firing(&["is down"]));
        let (trigger, _) = receiver.message("c0", &alerts, false).unwrap();
        let payload = json!({
            "summary": "c0 No.2: is down", "source": "c0", "severity": "warning", "custom_details": { "try": "fix" },
        });
        assert_eq!((&trigger["event_action"], &trigger["payload"]), (&json!("trigger"), &payload));
        alerts.unsent.clear();
        for now_ms in [20_000, 35_000] {
            alerts.observe(Vec::new(), true, now_ms);
        }
        let want =
            json!({ "routing_key": "K", "event_action": "resolve", "dedup_key": trigger["dedup_key"] });
        assert_eq!(receiver.message("c0", &alerts, false), Some((want, 1)));
    }
}
