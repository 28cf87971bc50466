//! Formats findings as text, as a table or as documents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ordering::Gather;

use super::{Finding, Grade};
use crate::edit::counted;

/// Formats one line per finding, grouped by host, with totals at the end.
pub fn text(findings: &[Finding]) -> String {
    let mut out = String::new();
    let mut host = None;
    for found in findings {
        if host != Some(&found.host) {
            out.push_str(&format!("{}\n", found.host));
            host = Some(&found.host);
        }
        out.push_str(&finding_lines(found));
    }
    out + &totals_line(findings)
}

/// Formats findings for a terminal: the verdict, and then only what is wrong, worst first.
pub fn screen_text(of_hosts: &[Finding], checklist: &[Finding]) -> String {
    let hosts = counted(of_hosts.iter().map(|found| &found.host).gather::<BTreeSet<_>>().len(), "host");
    let totals = totals_line(&[of_hosts, checklist].concat());
    let mut out = format!("{hosts}: {}     (--long lists every check)\n", totals.trim_end());
    out += &problem_lines(of_hosts);
    let open = [Grade::Fail, Grade::Warn].map(|grade| checklist.iter().filter(move |it| it.grade == grade));
    let open: String = open.into_iter().flatten().map(finding_lines).collect();
    if open.is_empty() { out } else { format!("{out}production\n{open}") }
}

/// Returns the findings that are not fine, worst first, each below the hosts that have it.
fn problem_lines(of_hosts: &[Finding]) -> String {
    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for found in of_hosts.iter().filter(|found| found.grade != Grade::Ok) {
        let message = finding_lines(found).replace(&format!(" {} ", found.host), " <host> ");
        groups.entry((Reverse(found.grade), message)).or_default().push(found.host.as_str());
    }
    let mut out = String::new();
    let mut last = String::new();
    for ((_, message), hosts) in groups {
        let (heading, message) = match hosts[..] {
            [host] => (host.to_owned(), message.replace("<host>", host)),
            [first, second, _, _, ..] => (format!("{first}, {second} and {} more", hosts.len() - 2), message),
            _ => (hosts.join(", "), message),
        };
        if heading != last {
            out += &format!("{heading}\n");
        }
        out += &message;
        last = heading;
    }
    out
}

/// Formats the checklist for production. Its totals also count the findings about the hosts.
pub fn checklist_text(checklist: &[Finding], of_hosts: &[Finding]) -> String {
    let lines: String = checklist.iter().map(finding_lines).collect();
    format!("production\n{lines}with the hosts: {}", totals_line(&[checklist, of_hosts].concat()))
}

fn finding_lines(found: &Finding) -> String {
    let grade = match found.grade {
        Grade::Ok => "ok  ",
        Grade::Warn => "warn",
        Grade::Fail => "FAIL",
    };
    let advice = found.advice.as_ref().map(|advice| format!("       {:<12} → {advice}\n", ""));
    format!("  {grade} {:<12} {}\n{}", found.topic, found.what, advice.unwrap_or_default())
}

fn totals_line(findings: &[Finding]) -> String {
    let count = |grade| findings.iter().filter(|finding| finding.grade == grade).count();
    format!("{} ok, {} warn, {} fail\n", count(Grade::Ok), count(Grade::Warn), count(Grade::Fail))
}

/// Returns the header and rows of a table of findings.
pub fn table(findings: &[Finding]) -> (Vec<&'static str>, Vec<Vec<String>>) {
    let grade = |grade| match grade {
        Grade::Ok => "ok",
        Grade::Warn => "warn",
        Grade::Fail => "fail",
    };
    let row = |found: &Finding| {
        let Finding { host, topic, what, advice, .. } = found.clone();
        vec![host.to_string(), grade(found.grade).into(), topic.into(), what, advice.unwrap_or_default()]
    };
    (vec!["HOST", "GRADE", "TOPIC", "WHAT", "ADVICE"], findings.iter().map(row).collect())
}
