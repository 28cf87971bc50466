//! Translates between a [`Call`] and the text command or the metrics that releases up to 0.4.0 use instead.
//!
//! A node answers the words of an earlier shell through [`Call::of_word`] and [`CallReply::to_text`]. The
//! shell asks an earlier node through [`Call::to_request`] and [`Call::read_reply`].

use dkc_base::ids::TabletId;
use dkc_base::text::join;
use serde::Serialize;

use crate::call::{Call, CallReply, Figures, UNREADABLE};
use crate::control::{ControlReply, ControlRequest, RestartProgress};
use crate::layout::{LayoutError, LayoutReply, LayoutRequest};
use crate::metrics::{
    BACKUP_TIME, COMPACTION_DEBT, COMPACTION_SLOWING, SLAVE_LAST_REFUSAL, SLAVE_OLD_PASSWORD, SLAVE_REFUSALS,
    TABLETS_SLOWED,
};

/// The word of [`Call::FirstStart`].
pub const FIRST_START_WORD: &str = "FIRSTSTART";
/// The word of [`Call::BackupReport`].
pub const REPORT_WORD: &str = "BACKUPREPORT";
/// The word of [`Call::BackupStartOver`].
pub const START_OVER_WORD: &str = "BACKUPSTARTOVER";
/// The word of [`Call::Crossings`].
pub const CROSSINGS_WORD: &str = "CROSSINGS";
/// The word of [`Call::SalvageCommits`].
pub const COMMITS_COMMAND: &str = "COMMITS";
/// The word of [`Call::SalvageResolve`].
pub const RESOLVE_COMMAND: &str = "RESOLVE";
const LAYOUT_WORD: &str = "LAYOUT";
const RESTART_WORD: &str = "RESTART";
const RESTART_QUERY_WORD: &str = "RESTARTSTATUS";

impl Call {
    /// Returns the call that a text command stands for, if any.
    pub fn of_word(line: &str) -> Option<Call> {
        let (word, rest) = line.trim().split_once(char::is_whitespace).unwrap_or((line.trim(), ""));
        Some(match word {
            FIRST_START_WORD => Call::FirstStart,
            LAYOUT_WORD => Call::Layout(serde_json::from_str(rest).ok()?),
            CROSSINGS_WORD => Call::Crossings,
            RESTART_WORD => Call::Restart,
            RESTART_QUERY_WORD => Call::RestartProgress,
            REPORT_WORD => Call::BackupReport,
            START_OVER_WORD => Call::BackupStartOver,
            COMMITS_COMMAND => Call::SalvageCommits(tablets_in(rest)),
            RESOLVE_COMMAND => Call::SalvageResolve(words_in(rest)),
            _ => return None,
        })
    }

    /// Returns the request that a release up to 0.4.0 answers instead, if there is one.
    pub fn to_request(&self) -> Option<ControlRequest> {
        let line = match self {
            Call::Figures => return Some(ControlRequest::Metrics),
            Call::FirstStart => FIRST_START_WORD.into(),
            Call::Layout(request) => format!("{LAYOUT_WORD} {}", json(request)),
            Call::Crossings => CROSSINGS_WORD.into(),
            Call::Restart => RESTART_WORD.into(),
            Call::RestartProgress => RESTART_QUERY_WORD.into(),
            Call::BackupReport => REPORT_WORD.into(),
            Call::BackupStartOver => START_OVER_WORD.into(),
            Call::SalvageCommits(tablets) => format!("{COMMITS_COMMAND} {}", join(tablets, " ")),
            Call::SalvageResolve(attempts) => format!("{RESOLVE_COMMAND} {}", attempts.join(" ")),
            _ => return None,
        };
        Some(ControlRequest::Word { line })
    }

    /// Reads the reply to [`Call::to_request`].
    pub fn read_reply(&self, reply: ControlReply) -> CallReply {
        let text = match reply {
            ControlReply::Text(text) => text,
            // A server that lacks layouts quotes the unknown word.
            ControlReply::Error { message, .. }
                if matches!(self, Call::Layout(_)) && !message.contains(LAYOUT_WORD) =>
            {
                return CallReply::Failed(message);
            }
            _ => return CallReply::Unknown,
        };
        let read = match self {
            Call::Figures => Some(CallReply::Figures(figures_in(&text))),
            Call::FirstStart => text.trim().parse().ok().map(CallReply::FirstStart),
            Call::Layout(_) => {
                let unreadable = |_| Box::new(Err(LayoutError::Refused(UNREADABLE.into())));
                Some(CallReply::Layout(serde_json::from_str(&text).unwrap_or_else(unreadable)))
            }
            Call::Crossings => serde_json::from_str(&text).ok().map(CallReply::Crossings),
            Call::Restart | Call::RestartProgress => restart_in(&text).map(CallReply::Restart),
            Call::BackupReport | Call::BackupStartOver => {
                serde_json::from_str(&text).ok().map(CallReply::BackupReport)
            }
            Call::SalvageCommits(_) => Some(CallReply::Commits(words_in(&text))),
            _ => Some(CallReply::Unresolved(tablets_in(&text))),
        };
        read.unwrap_or(CallReply::Unknown)
    }
}

impl CallReply {
    /// Returns the reply to the text command of a call, or `None` if the node does not know the call.
    pub fn to_text(&self) -> Option<ControlReply> {
        Some(ControlReply::Text(match self {
            CallReply::FirstStart(at_ms) => format!("{at_ms}\n"),
            CallReply::Layout(reply) => json(reply),
            CallReply::Crossings(pairs) => json(pairs) + "\n",
            CallReply::Restart(progress) => format!("{progress}\n"),
            CallReply::BackupReport(report) => json(report) + "\n",
            CallReply::Commits(attempts) => attempts.join(" "),
            CallReply::Unresolved(tablets) => join(tablets, " "),
            CallReply::Failed(reason) => return Some(ControlReply::refusal(reason)),
            _ => return None,
        }))
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("it is plain data")
}

fn words_in(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn tablets_in(text: &str) -> Vec<TabletId> {
    text.split_whitespace().filter_map(|word| word.parse().ok().map(TabletId)).collect()
}

fn restart_in(text: &str) -> Option<RestartProgress> {
    match text.trim().split_once(": ").unwrap_or((text.trim(), "")) {
        ("serving", _) => Some(RestartProgress::Serving),
        ("restarting", _) => Some(RestartProgress::Restarting),
        ("declined", reason) => Some(RestartProgress::Declined(reason.to_owned())),
        ("failed", reason) => Some(RestartProgress::Failed(reason.to_owned())),
        _ => None,
    }
}

fn figures_in(metrics: &str) -> Figures {
    let mut figures = Figures::default();
    for (series, value) in metrics.lines().filter_map(|line| line.split_once(' ')) {
        let Ok(value) = value.trim().parse::<u64>() else { continue };
        let labelled = series.strip_suffix("\"}").and_then(|series| series.split_once("{reason=\""));
        match labelled {
            Some((name, reason)) if name == SLAVE_REFUSALS.name => {
                figures.refusals.entry(reason.into()).or_default().count = value;
            }
            Some((name, reason)) if name == SLAVE_LAST_REFUSAL.name => {
                figures.refusals.entry(reason.into()).or_default().latest_s = value;
            }
            _ if series == BACKUP_TIME.name => figures.last_backup_s = Some(value),
            _ if series == COMPACTION_DEBT.name => figures.compaction_debt_bytes = Some(value),
            _ if series == COMPACTION_SLOWING.name => figures.is_slowed_by_compaction = value > 0,
            _ if series == TABLETS_SLOWED.name => figures.slowed_tablets = value,
            _ if series == SLAVE_OLD_PASSWORD.name => figures.old_password_connections = value,
            _ => {}
        }
    }
    figures
}

#[doc(hidden)]
impl RestartProgress {
    #[deprecated = "use `Call::Restart`"]
    pub const BEGIN: &str = RESTART_WORD;
    #[deprecated = "use `Call::RestartProgress`"]
    pub const QUERY: &str = RESTART_QUERY_WORD;

    #[deprecated = "use `CallReply::Restart`"]
    pub fn parse(text: &str) -> Option<RestartProgress> {
        restart_in(text)
    }
}

#[doc(hidden)]
impl LayoutRequest {
    #[deprecated = "use `Call::Layout`"]
    pub fn to_control(&self) -> ControlRequest {
        Call::Layout(self.clone()).to_request().expect("it has a word")
    }

    #[deprecated = "use `Call::of_word`"]
    pub fn of_word(line: &str) -> Option<LayoutRequest> {
        if let Call::Layout(request) = Call::of_word(line)? { Some(request) } else { None }
    }
}

/// Wraps a reply for a control socket.
pub fn reply_to_control(reply: &LayoutReply) -> ControlReply {
    ControlReply::Text(json(reply))
}

/// Unwraps a reply from a control socket.
pub fn reply_of_control(reply: ControlReply) -> LayoutReply {
    Call::Layout(LayoutRequest::Status).read_reply(reply).into_layout()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Refusals;
    use crate::layout::LayoutRecord;
    use crate::member::ControlWord;

    #[test]
    fn each_call_keeps_the_word_and_the_text_of_release_0_4_0() {
        let (tablets, names) = (vec![TabletId(1), TabletId(20)], vec!["a-1".to_owned(), "b-2".to_owned()]);
        let refused = CallReply::Layout(Box::new(Err(LayoutError::Refused("no".into()))));
        let declined = CallReply::Restart(RestartProgress::Declined("a: b".into()));
        for (call, word, reply, text) in [
            (Call::FirstStart, "FIRSTSTART", CallReply::FirstStart(7), "7\n"),
            (
                Call::Layout(LayoutRequest::Status),
                r#"LAYOUT "status""#,
                refused,
                r#"{"Err":{"refused":"no"}}"#,
            ),
            (Call::Crossings, "CROSSINGS", CallReply::Crossings(Vec::new()), "[]\n"),
            (Call::Restart, "RESTART", CallReply::Restart(RestartProgress::Restarting), "restarting\n"),
            (
                Call::Restart,
                "RESTART",
                CallReply::Restart(RestartProgress::Failed("c".into())),
                "failed: c\n",
            ),
            (
                Call::RestartProgress,
                "RESTARTSTATUS",
                CallReply::Restart(RestartProgress::Serving),
                "serving\n",
            ),
            (Call::RestartProgress, "RESTARTSTATUS", declined, "declined: a: b\n"),
            (Call::BackupReport, "BACKUPREPORT", CallReply::BackupReport(None), "null\n"),
            (Call::BackupStartOver, "BACKUPSTARTOVER", CallReply::BackupReport(None), "null\n"),
            (
                Call::SalvageCommits(tablets.clone()),
                "COMMITS 1 20",
                CallReply::Commits(names.clone()),
                "a-1 b-2",
            ),
            (Call::SalvageResolve(names), "RESOLVE a-1 b-2", CallReply::Unresolved(tablets), "1 20"),
        ] {
            assert_eq!(call.to_request(), Some(ControlRequest::Word { line: word.into() }));
            assert_eq!(Call::of_word(word).as_ref(), Some(&call));
            assert_eq!(reply.to_text(), Some(ControlReply::Text(text.into())));
            assert_eq!(call.read_reply(ControlReply::Text(text.into())), reply);
            let unknown = ControlReply::refusal(ControlWord::parse(word).unwrap_err().to_string());
            assert_eq!(call.read_reply(unknown), CallReply::Unknown);
        }
        assert_eq!((Call::of_word("SELFSTATUS"), CallReply::Unknown.to_text()), (None, None));
    }

    #[test]
    fn the_figures_of_an_earlier_node_come_from_its_metrics() {
        let metrics = format!(
            "# HELP dkc_tablets_slowed 5\ndkc_tablets_slowed 2\ndkc_compaction_debt_bytes 300\n{} 9\n\
             dkc_compaction_slowing_writes 1\ndkc_slave_refusals_total{{reason=\"value\"}} 3\n\
             dkc_slave_refusal_timestamp_seconds{{reason=\"value\"}} 1000\n",
            BACKUP_TIME.name
        );
        let want = Figures {
            last_backup_s: Some(9),
            compaction_debt_bytes: Some(300),
            is_slowed_by_compaction: true,
            slowed_tablets: 2,
            refusals: [("value".into(), Refusals { count: 3, latest_s: 1000 })].into(),
            ..Figures::default()
        };
        assert_eq!(Call::Figures.read_reply(ControlReply::Text(metrics)), CallReply::Figures(want));
        let times =
            [format!("{} 0", BACKUP_TIME.name), String::new()].map(|it| figures_in(&it).last_backup_s);
        assert_eq!(times, [Some(0), None]);
    }

    #[test]
    #[expect(deprecated)]
    fn the_released_functions_still_carry_layouts_and_restarts() {
        let ControlRequest::Word { line } = LayoutRequest::Status.to_control() else { panic!() };
        assert_eq!(LayoutRequest::of_word(&line), Some(LayoutRequest::Status));
        assert_eq!(
            reply_of_control(reply_to_control(&Ok(LayoutRecord::default()))),
            Ok(LayoutRecord::default())
        );
        let unknown = ControlReply::refusal(ControlWord::parse(&line).unwrap_err().to_string());
        assert_eq!(reply_of_control(unknown), Err(LayoutError::Refused(dkc_kv::NOT_EVERYWHERE.into())));
        assert_eq!(
            reply_of_control(ControlReply::refusal("busy")),
            Err(LayoutError::Unavailable("busy".into()))
        );
        assert_eq!(RestartProgress::parse("ERROR: a slave does not know RESTART"), None);
    }
}
