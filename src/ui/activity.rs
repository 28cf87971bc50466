//! Formats the slow commands, hot keys, big keys and busy clients of a cluster as lines of text.

use dkc_base::ids::Namespace;
use dkc_base::text::for_terminal;
use dkc_cluster::control::{Activity, BigKey, BusyClient, HotKey, SlowCommand};

use super::numbers::{bytes, latency, rate};

fn key_with_namespace(key: &str, namespace: &Namespace) -> String {
    if *namespace == Namespace::default() { key.to_owned() } else { format!("{key} in {namespace}") }
}

/// Returns the title and the rows of each list. The figure comes first, so that a long key cannot hide it.
fn titled_lists(activity: &Activity) -> [(&'static str, Vec<String>); 4] {
    let row =
        |value: String, subject: String| format!("{value:>9}  {}", for_terminal(&subject).replace('\n', " "));
    let slow = |SlowCommand { slave, took_us, command, key, namespace, client, .. }: &SlowCommand| {
        let command = format!("{} {}", command.to_uppercase(), key.as_deref().unwrap_or_default());
        row(
            latency(Some(*took_us)),
            format!("{} from {client} at slave {slave}", key_with_namespace(command.trim_end(), namespace)),
        )
    };
    let hot = |HotKey { key, namespace, requests_per_s }: &HotKey| {
        row(format!("{}/s", rate(Some(*requests_per_s))), key_with_namespace(key, namespace))
    };
    let big = |big: &BigKey| row(bytes(big.bytes), key_with_namespace(&big.key, &big.namespace));
    let busy = |BusyClient { slave, client, name, requests_per_s, bytes_per_s }: &BusyClient| {
        let client = if name.is_empty() { client.clone() } else { format!("{client} ({name})") };
        row(
            format!("{}/s", rate(Some(*requests_per_s))),
            format!("{client} at slave {slave}, {}/s", bytes(*bytes_per_s)),
        )
    };
    [
        ("slow command", activity.slow_commands.iter().map(slow).collect()),
        ("hot key", activity.hot_keys.iter().map(hot).collect()),
        ("big key", activity.big_keys.iter().map(big).collect()),
        ("busy client", activity.busy_clients.iter().map(busy).collect()),
    ]
}

/// Returns up to `rows` lines for each list, the worst first.
pub fn lines(activity: &Activity, rows: usize) -> Vec<String> {
    let of_list = |(title, list): (&'static str, Vec<String>)| {
        list.into_iter().take(rows).map(move |row| format!("{title:<12} {row}"))
    };
    titled_lists(activity).into_iter().flat_map(of_list).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slave_cannot_send_control_characters_to_the_terminal() {
        let big = |key: &str| BigKey { key: key.into(), namespace: "app".parse().unwrap(), bytes: 2048 };
        let activity = Activity { big_keys: vec![big("a\u{1b}[2J\nb"), big("c")], ..Activity::default() };
        let lines = lines(&activity, 1);
        assert!(lines.len() == 1 && !lines[0].contains(char::is_control), "{lines:?}");
        assert!(lines[0].starts_with("big key ") && lines[0].ends_with(" b in app"), "{lines:?}");
    }
}
