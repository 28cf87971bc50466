//! Formats problems for an operator during an incident. They are listed worst first, each with its advice,
//! and fit on one terminal screen.

use super::{Problem, Severity};

/// A terminal's usual width.
const COLUMNS: usize = 80;
/// The maximum number of lines. The node table needs the other half of a 24-line screen.
const LINES_MAX: usize = 12;

/// Formats the verdict, followed by `problems`, which must be sorted worst first. An outage of the whole
/// cluster is more informative than the verdict, so it replaces the verdict.
pub fn screen(cluster: &str, headline: &str, problems: &[Problem]) -> String {
    let cluster_problem = problems.first().filter(|first| {
        let is_of_cluster = first.subject.is_empty();
        is_of_cluster && first.severity == Severity::Outage
    });
    let refused = problems.iter().filter(|problem| problem.severity == Severity::Outage);
    let refused: Vec<&str> =
        refused.map(|problem| problem.subject.as_str()).filter(|s| !s.is_empty()).collect();
    let mut lines = match cluster_problem {
        Some(problem_of_cluster) => {
            let mut lines = wrap(&format!("{cluster} {}", problem_of_cluster.sentence()), "", "  ");
            lines
                .extend(problem_of_cluster.advice.iter().flat_map(|advice| wrap(advice, "    → ", "      ")));
            lines
        }
        None if !refused.is_empty() => {
            wrap(&format!("{headline}; requests through {} fail", refused.join(", ")), "", "  ")
        }
        None => wrap(headline, "", "  "),
    };
    let others = &problems[usize::from(cluster_problem.is_some())..];
    for (i, problem) in others.iter().enumerate() {
        let own = lines_of(problem);
        if i > 0 && lines.len() + own.len() >= LINES_MAX {
            lines.push(format!("  … and {} more: -o yaml shows all", others.len() - i));
            break;
        }
        lines.extend(own);
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn lines_of(problem: &Problem) -> Vec<String> {
    let mut lines = wrap(&problem.sentence(), "  ", "    ");
    lines.extend(problem.advice.iter().flat_map(|advice| wrap(advice, "    → ", "      ")));
    lines
}

/// Wraps `text` at spaces. `first` and `rest` are the line prefixes. An overlong word gets a line of its own.
fn wrap(text: &str, first: &str, rest: &str) -> Vec<String> {
    let mut words = text.split_whitespace();
    let mut lines = vec![format!("{first}{}", words.next().unwrap_or_default())];
    for word in words {
        let last = lines.last_mut().expect("at least one");
        if last.chars().count() + 1 + word.chars().count() > COLUMNS {
            lines.push(format!("{rest}{word}"));
        } else {
            last.extend([" ", word]);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::Kind;
    use super::*;

    #[test]
    fn lines_fit_the_terminal_and_commands_are_not_wrapped() {
        let silent = Problem::new(
            Kind::Other,
            Severity::Weak,
            "No.2",
            "10.77.0.13 hangs: its ssh port opens, but sshd is silent",
        )
        .since(Some(130))
        .advise(
            "restart 10.77.0.13 (power off and on); if it is lost: replace -n c0 --no 2 --address HOST:PORT",
        );
        assert_eq!(
            screen("c0", "c0 is serving, and tolerates 0 more failures", &[silent]),
            "c0 is serving, and tolerates 0 more failures\n\
             \x20 No.2: 10.77.0.13 hangs: its ssh port opens, but sshd is silent, for 2 min\n\
             \x20   → restart 10.77.0.13 (power off and on); if it is lost: replace -n c0 --no 2\n\
             \x20     --address HOST:PORT\n"
        );
    }

    #[test]
    fn problems_that_do_not_fit_on_the_screen_are_counted() {
        let one = |n: u32| {
            Problem::new(Kind::Other, Severity::Weak, format!("No.{n}"), "is stopped").advise("start it")
        };
        let text = screen("c0", "c0 is stopped", &(0..9).map(one).collect::<Vec<_>>());
        assert_eq!(text.lines().count(), LINES_MAX);
        assert!(text.ends_with("    → start it\n  … and 4 more: -o yaml shows all\n"), "{text}");
    }
}
