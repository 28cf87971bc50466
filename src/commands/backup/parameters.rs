//! Writes the notes about parameters in the plan of a restore.
//!
//! A restore lists the parameters in the backup but never sets them. A quota that is in force while the
//! records arrive would evict or refuse some of them, and ports or zones may not suit the new cluster.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{FormatHold, Parameter, Parameters, Setting};
use dkc_inventory::fitted;
use dkc_inventory::model::Overrides;

/// This parameter cannot be lowered once a cluster has started.
const VALUE_MAX: &str = "value_max_bytes";

/// Lists the recorded parameters that have another value in the target cluster, and says how to set them.
pub(crate) fn differences(
    recorded: Option<&Overrides>,
    target: &Parameters,
    cluster: &ClusterName,
) -> Vec<String> {
    let Some(recorded) = recorded else {
        return vec![format!(
            "this backup does not record parameters: check that {cluster} has the quotas and limits that you need"
        )];
    };
    let (mut lines, mut args) = (Vec::new(), Vec::new());
    for (name, value) in &fitted::chosen(recorded) {
        // A parameter of another release cannot be set here.
        let Some(parameter) = Parameter::named(name) else { continue };
        let present = parameter.value_in(target);
        match value {
            _ if present == *value || name == FormatHold::PARAMETER => {}
            // `modify config` would refuse the whole command for segments that cannot hold a value.
            Setting::Number(bytes) if name == "log_segment_bytes" && !holds_values(target, *bytes) => {}
            Setting::Number(bytes) if name == VALUE_MAX && *bytes > target.value_max_bytes => {
                lines.push(format!(
                    "the backed-up cluster had {name}={value}, and {cluster} has {present}; to raise it: {}",
                    raise_advice(target, cluster, *bytes)
                ))
            }
            _ if name == VALUE_MAX => lines.push(format!(
                "the backed-up cluster had {name}={value}, and {cluster} has {present}; it cannot be lowered \
                 once a cluster has started, so give a new cluster --config {name}={value}"
            )),
            Setting::Number(number) => args.push(format!("{name}={number}")),
            Setting::Text(text) => {
                args.push(format!("{name}={}", shlex::try_quote(text).unwrap_or_default()))
            }
        }
    }
    if !args.is_empty() {
        lines.push(format!(
            "parameters are not restored; to set those of the backed-up cluster afterwards: modify config -c \
             {cluster} {}, then apply config -n {cluster}",
            args.join(" ")
        ));
    }
    lines
}

/// Returns the commands that let a cluster accept values of `bytes`.
pub(super) fn raise_advice(target: &Parameters, cluster: &ClusterName, bytes: u64) -> String {
    // A log segment must be 1 MiB larger than a value.
    let needed = bytes.saturating_add(1 << 20);
    let segment = if target.log_segment_bytes < needed {
        format!(" log_segment_bytes={needed}")
    } else {
        String::new()
    };
    format!("modify config -c {cluster} {VALUE_MAX}={bytes}{segment}, then apply config -n {cluster}")
}

fn holds_values(target: &Parameters, log_segment_bytes: u64) -> bool {
    Parameters { log_segment_bytes, ..target.clone() }.check().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_that_differ_are_listed() {
        let overrides = |args: &[(&str, &str)]| -> Overrides {
            args.iter().map(|(name, value)| ((*name).to_owned(), value.parse().unwrap())).collect()
        };
        let cluster = "c1".parse().unwrap();
        let target = Parameters::with_overrides(&overrides(&[
            ("log_level", "debug"),
            ("memcached_value_max_bytes", "2048"),
        ]))
        .unwrap();
        let lines = |args| differences(Some(&overrides(args)), &target, &cluster).join("\n");
        assert_eq!(lines(&[("memcached_value_max_bytes", "2048")]), "");
        assert!(lines(&[("memcached_value_max_bytes", "0")]).contains("memcached_value_max_bytes=0"));
        assert_eq!(lines(&[("log_level", "debug"), ("of_a_later_release", "1")]), "");
        assert_eq!(lines(&[("hold_formats", "0.3.0"), ("log_segment_bytes", "1048576")]), "");
        assert_eq!(lines(&[("connections_max", "20000"), ("fitted_parameters", "connections_max")]), "");
        assert!(lines(&[("connections_max", "20001")]).contains("connections_max=20001"));
        let output = lines(&[("quotas", "{a}:1GB:lru"), ("script_timeout_ms", "0"), (VALUE_MAX, "2048")]);
        assert!(output.contains("-c c1 quotas='{a}:1GB:lru' script_timeout_ms=0, then"), "{output}");
        assert!(output.contains("--config value_max_bytes=2048"), "{output}");
        let raised = lines(&[(VALUE_MAX, "2097152")]);
        assert!(raised.contains("raise it: modify config -c c1 value_max_bytes=2097152, then"), "{raised}");
        let highest = raise_advice(&target, &cluster, 64 << 20);
        assert!(highest.contains("value_max_bytes=67108864 log_segment_bytes=68157440, then"), "{highest}");
        assert!(differences(None, &target, &cluster)[0].contains("does not record parameters"));
    }
}
