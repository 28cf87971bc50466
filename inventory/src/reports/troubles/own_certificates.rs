//! Reports an operator's own certificate that expires soon, or whose files the slave cannot use.

use dkc_base::ids::SlaveId;
use dkc_cluster::control::OwnCertificateState;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::facts::certificate_expiry::{days_left, describe_certificate};
use crate::wanted::model::NodeName;

/// ACME clients renew a certificate of 90 days when 30 are left, so less than this shows a failure.
const WARNING_DAYS: i64 = 14;

pub(super) fn own_certificates(context: &DiagnosisContext<'_>, id: SlaveId) -> Vec<Problem> {
    let node = NodeName::Slave(context.cluster.clone(), id);
    let states = context.details.figures.get(&node).into_iter().flat_map(|figures| &figures.own_certificates);
    let problem = |(listen, state): (&String, _)| {
        let (severity, what) = assess(state, (context.details.now_ms / 1000) as i64)?;
        let pair = context.inventory.slaves.get(&id)?.pairs.iter().find(|pair| pair.listen == *listen);
        let file = pair.and_then(|pair| pair.certificate.as_ref()).map_or("its files", |it| &it.cert_file);
        let problem =
            Problem::new(Kind::Certificate, severity, format!("slave {id}"), format!("{listen}: {what}"));
        Some(problem.about(listen).advise(format!("renew {file} on {}", context.host_of(&node))))
    };
    states.filter_map(problem).collect()
}

fn assess(state: &OwnCertificateState, now_s: i64) -> Option<(Severity, String)> {
    let days = state.until_s.map(|until_s| days_left(until_s, now_s));
    match (days, &state.problem) {
        (None, Some(problem)) => Some((Severity::Outage, problem.clone())),
        (None | Some(..0), _) => Some((Severity::Outage, describe_certificate(days))),
        (_, Some(problem)) => Some((Severity::Weak, format!("it would fail after a restart: {problem}"))),
        (Some(..WARNING_DAYS), None) => Some((Severity::Weak, describe_certificate(days))),
        (Some(_), None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_it_expires_and_while_its_files_are_unusable() {
        let severity = |days: Option<i64>, problem: Option<&str>| {
            let state = OwnCertificateState {
                until_s: days.map(|days| days * 86_400),
                problem: problem.map(Into::into),
            };
            assess(&state, 0).map(|(severity, _)| severity)
        };
        assert_eq!(severity(Some(14), None), None);
        assert_eq!(severity(Some(13), None), Some(Severity::Weak));
        assert_eq!(severity(Some(90), Some("cannot read")), Some(Severity::Weak));
        assert_eq!(severity(Some(-1), Some("is valid only until")), Some(Severity::Outage));
        assert_eq!(severity(None, Some("cannot read")), Some(Severity::Outage));
    }
}
