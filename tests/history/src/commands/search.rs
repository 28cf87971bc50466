//! Searches for a serial order of one group's requests that respects real time and gives their answers.
//!
//! This is Wing and Gong's search with Lowe's memoisation. It first tries the orders in which the fewest
//! requests with unknown outcomes take effect, because no answer can rule such a request out.

use std::collections::{HashSet, VecDeque};
use std::fmt;

use super::model::{Answer, State};
use super::request::Request;

/// The search gives up after this many different prefixes.
const PREFIXES_MAX: usize = 300_000;

/// A request that has taken effect, or may do so.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub request: Request,
    pub begin: u64,
    pub end: u64,
    /// The answers, or `None` if the outcome is unknown. The request may then take effect at any time after
    /// it began.
    pub answers: Option<Vec<Answer>>,
}

/// The result of the first requests of a serial order.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Prefix {
    is_applied: Vec<bool>,
    state: State,
}

impl Prefix {
    /// Returns the requests that real time allows next. There are none once all answers are explained.
    fn candidates(&self, events: &[Event]) -> Vec<usize> {
        let open = (0..events.len()).filter(|&index| !self.is_applied[index]);
        let answered = open.clone().map(|index| &events[index]).filter(|event| event.answers.is_some());
        let Some(first_end) = answered.map(|event| event.end).min() else { return Vec::new() };
        open.filter(|&index| events[index].begin <= first_end).collect()
    }

    /// Appends a request, unless it has got other answers, or is unanswered and would change nothing.
    fn followed_by(&self, index: usize, event: &Event) -> Option<Prefix> {
        let (mut next, Request { group, commands }) = (self.clone(), &event.request);
        let answers: Vec<Answer> =
            commands.iter().map(|command| command.apply(*group, &mut next.state)).collect();
        next.is_applied[index] = true;
        let fits = event.answers.as_ref().map_or(next.state != self.state, |recorded| *recorded == answers);
        fits.then_some(next)
    }
}

/// Returns whether the search has found an order before its limit. Fails if no order exists.
pub(super) fn find_order(events: &[Event]) -> Result<bool, String> {
    let empty = Prefix { is_applied: vec![false; events.len()], state: State::default() };
    // Each prefix comes with the number of its answered requests.
    let mut longest = (0_usize, empty);
    let (mut queue, mut seen) = (VecDeque::from([longest.clone()]), HashSet::new());
    while let Some((answered, prefix)) = queue.pop_front() {
        let candidates = prefix.candidates(events);
        if candidates.is_empty() || seen.len() > PREFIXES_MAX {
            return Ok(candidates.is_empty());
        }
        let mut unanswered: Vec<&Request> = Vec::new();
        for index in candidates {
            let event = &events[index];
            if event.answers.is_none() {
                // Equal requests are interchangeable once both have begun.
                if unanswered.contains(&&event.request) {
                    continue;
                }
                unanswered.push(&event.request);
            }
            match prefix.followed_by(index, event).filter(|next| seen.insert(next.clone())) {
                Some(next) if event.answers.is_some() => queue.push_front((answered + 1, next)),
                Some(next) => queue.push_back((answered, next)),
                None => {}
            }
        }
        if answered > longest.0 {
            longest = (answered, prefix);
        }
    }
    Err(explain(events, &longest.1))
}

fn explain(events: &[Event], longest: &Prefix) -> String {
    let mut text = format!("no serial order exists. The longest one leads to {:?}.", longest.state);
    let candidates = longest.candidates(events);
    for (index, event) in events.iter().enumerate() {
        if longest.is_applied[index] {
            text += &format!("\n  ordered: {event}");
        } else if candidates.contains(&index) {
            text += &format!("\n  cannot follow: {event}");
        }
    }
    text
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from {} to {}, {:?} ", self.begin, self.end, self.request.commands)?;
        match &self.answers {
            Some(answers) => write!(f, "answered {answers:?}"),
            None => write!(f, "with an unknown outcome"),
        }
    }
}
