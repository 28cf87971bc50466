//! Runs the one-line scripts of Compose files, for an image without a shell. A script has this form:
//!
//! ```text
//! [REDISCLI_AUTH=WORD] [exec] PROGRAM ARGUMENT… [> /dev/null] [| grep [-EFiqwx] TEXT] [|| exit NUMBER]
//! ```
//!
//! *Invariant:* a script with any other syntax is refused, and never run with another meaning.

use std::os::unix::process::CommandExt;
use std::process::Command;

use super::{CLIENT_NAMES, Finished, redis_cli};

const ONLY: &str = "This is dkc in place of sh. It runs only sh -c with redis-cli, valkey-cli, redis-server, \
    valkey-server or dkc. `| grep TEXT` and `|| exit 1` may follow a client. A variable is $NAME, \
    ${NAME} or ${NAME:-WORD}. grep knows -E, -F, -i, -q, -w and -x, and of patterns only ^, $ and |";
/// The status with which a shell reports a syntax error.
const STATUS_SYNTAX: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// A run of the characters `|&;<>` outside quotes.
    Operator(String),
}

type Characters<'a> = std::iter::Peekable<std::str::Chars<'a>>;

/// Reads the rest of `$NAME`, `${NAME}` or `${NAME:-WORD}`, and returns the value.
fn expand(rest: &mut Characters<'_>, variable: &dyn Fn(&str) -> String) -> Option<String> {
    let has_braces = rest.next_if_eq(&'{').is_some();
    let name: String =
        std::iter::from_fn(|| rest.next_if(|it| it.is_ascii_alphanumeric() || *it == '_')).collect();
    let mut default = String::new();
    if has_braces && rest.next_if_eq(&':').is_some() {
        rest.next_if_eq(&'-')?;
        default.extend(std::iter::from_fn(|| rest.next_if(|it| !"}$`'\"\\".contains(*it))));
    }
    let is_closed = !name.is_empty() && (!has_braces || rest.next() == Some('}'));
    is_closed.then(|| variable(&name)).map(|value| if value.is_empty() { default } else { value })
}

fn tokens(script: &str, variable: &dyn Fn(&str) -> String) -> Option<Vec<Token>> {
    let is_operator = |character: &char| "|&;<>".contains(*character);
    let (mut all, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let rest = &mut script.trim().chars().peekable();
    while let Some(character) = rest.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (Some('\''), _) => word.get_or_insert_default().push(character),
            (_, '`') | (None, '(' | ')' | '\n' | '#') => return None,
            (None, '\\') => word.get_or_insert_default().push(rest.next()?),
            (Some(_), '\\') => {
                word.get_or_insert_default().push(rest.next_if(|it| "$`\"\\".contains(*it)).unwrap_or('\\'))
            }
            (Some(_), '$') => word.get_or_insert_default().push_str(&expand(rest, variable)?),
            (None, '$') => match expand(rest, variable)? {
                value if value.contains(char::is_whitespace) => return None,
                value if value.is_empty() => {}
                value => word.get_or_insert_default().push_str(&value),
            },
            (None, '\'' | '"') => (quote, word) = (Some(character), word.or(Some(String::new()))),
            (None, ' ' | '\t') => all.extend(word.take().map(Token::Word)),
            (None, _) if is_operator(&character) => {
                // In `2>`, the digit belongs to the operator.
                let stream = word.take_if(|word| character == '>' && word == "2").unwrap_or_default();
                all.extend(word.take().map(Token::Word));
                let others = std::iter::from_fn(|| rest.next_if(is_operator));
                all.push(Token::Operator(stream.chars().chain([character]).chain(others).collect()));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    all.extend(word.map(Token::Word));
    quote.is_none().then_some(all)
}

/// Keeps the lines that contain a fixed text. It may have anchors, and with `-E` also alternatives.
fn grep(words: &[String], input: &[u8]) -> Option<Finished> {
    let (pattern, options) = words.split_last()?;
    let letters: String = options.iter().map(|option| option.strip_prefix('-')).collect::<Option<_>>()?;
    letters.chars().all(|letter| "EFiqwx".contains(letter)).then_some(())?;
    let has = |letter: char| letters.contains(letter);
    let folded = |text: &str| if has('i') { text.to_lowercase() } else { text.to_owned() };
    let mut choices = Vec::new();
    for choice in pattern.split(|it| it == '|' && has('E')) {
        let (is_at_start, text) = choice.strip_prefix('^').map_or((false, choice), |text| (true, text));
        let (is_at_end, text) = text.strip_suffix('$').map_or((false, text), |text| (true, text));
        let is_special = |it: char| "\\[*^$.".contains(it) || (has('E') && "(){+?".contains(it));
        if text.contains(is_special) || (has('F') && text != choice) {
            return None;
        }
        choices.push((is_at_start || has('x'), folded(text), is_at_end || has('x')));
    }
    let is_letter = |it: char| has('w') && (it.is_alphanumeric() || it == '_');
    let is_found = |line: &&str| {
        let line = folded(line.strip_suffix('\n').unwrap_or(line));
        choices.iter().any(|(is_at_start, text, is_at_end)| {
            (0..=line.len()).filter_map(|at| line.split_at_checked(at)).any(|(before, rest)| {
                rest.strip_prefix(text).is_some_and(|after| {
                    (if *is_at_start { before.is_empty() } else { !before.ends_with(is_letter) })
                        && (if *is_at_end { after.is_empty() } else { !after.starts_with(is_letter) })
                })
            })
        })
    };
    let found: String = String::from_utf8_lossy(input).split_inclusive('\n').filter(is_found).collect();
    let status = u8::from(found.is_empty());
    Some(Finished { output: if has('q') { Vec::new() } else { found.into() }, status })
}

/// Returns the first command, and each operator with the words that follow it.
fn commands(tokens: Vec<Token>) -> Vec<(String, Vec<String>)> {
    let mut all = vec![(String::new(), Vec::new())];
    for token in tokens {
        match (token, all.last_mut()) {
            (Token::Word(word), Some((_, words))) => words.push(word),
            (Token::Operator(operator), _) => all.push((operator, Vec::new())),
            (Token::Word(_), None) => unreachable!("the list starts with a command"),
        }
    }
    all
}

/// Applies what follows the first command to that command's result.
fn apply(rest: &[(String, Vec<String>)], mut finished: Finished) -> Option<Finished> {
    for (operator, words) in rest {
        match (operator.as_str(), &Vec::from_iter(words.iter().map(String::as_str))[..]) {
            (">", ["/dev/null"]) => finished.output.clear(),
            ("2>", ["/dev/null"]) | ("2>&", ["1"]) => {}
            ("|", ["grep", ..]) => finished = grep(&words[1..], &finished.output)?,
            ("||", ["exit", status]) => {
                let status = status.parse().ok()?;
                finished.status = if finished.status == 0 { 0 } else { status };
            }
            _ => return None,
        }
    }
    Some(finished)
}

fn run_script(script: &str) -> Option<Finished> {
    let all = commands(tokens(script, &|name| std::env::var(name).unwrap_or_default())?);
    let ((_, first), rest) = all.split_first()?;
    let (name, password) = first.first()?.split_once('=').unzip();
    let password = password.filter(|_| matches!(name, Some("REDISCLI_AUTH" | "VALKEYCLI_AUTH")));
    let first = &first[usize::from(password.is_some())..];
    let (program, arguments) = first.strip_prefix(&["exec".to_owned()]).unwrap_or(first).split_first()?;
    // The rest is checked before anything runs.
    apply(rest, Finished { output: Vec::new(), status: 0 })?;
    let verb = match program.rsplit('/').next()? {
        name if CLIENT_NAMES.contains(&name) => {
            let login = password.into_iter().flat_map(|password| ["-a".to_owned(), password.to_owned()]);
            return apply(rest, redis_cli::run(&Vec::from_iter(login.chain(arguments.to_vec())), false));
        }
        "redis-server" | "valkey-server" => Some("serve"),
        "dkc" => None,
        _ => return None,
    };
    let mut own = Command::new(std::env::current_exe().ok()?);
    own.arg0("dkc").args(verb).args(arguments);
    if rest.is_empty() {
        return Some(Finished::failure(126, &own.exec().to_string()));
    }
    let ended = own.stderr(std::process::Stdio::inherit()).output().ok()?;
    apply(rest, Finished { output: ended.stdout, status: ended.status.code().map_or(1, |code| code as u8) })
}

pub(super) fn run(words: &[String]) -> Finished {
    let finished = if let [option, script, ..] = words
        && option == "-c"
    {
        run_script(script)
    } else {
        None
    };
    finished.unwrap_or_else(|| Finished::failure(STATUS_SYNTAX, ONLY))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(script: &str) -> Option<Vec<(String, Vec<String>)>> {
        tokens(script, &|name| if name == "P" { "a|b".into() } else { String::new() }).map(commands)
    }

    #[test]
    fn quotes_and_variables_follow_the_rules_of_a_shell() {
        let words = read(r#"x $P "${P} c" '$P' $EMPTY "$EMPTY" \$ "\n\"""#).unwrap().remove(0).1;
        assert_eq!(words, ["x", "a|b", "a|b c", "$P", "", "$", "\\n\""]);
        assert_eq!(read("x ${P:-y} ${EMPTY:-y}").unwrap().remove(0).1, ["x", "a|b", "y"]);
        for script in ["x $(y)", "x `y`", "x 'y", "x ${P:+y}", "x ${P:-$Q}", "x\ny"] {
            assert_eq!(read(script), None, "{script}");
        }
    }

    #[test]
    fn only_grep_and_exit_may_follow_the_command() {
        let status = |rest: &str, status: u8| {
            let finished = Finished { output: b"PONG\n".into(), status };
            apply(&read(&format!("x {rest}"))?[1..], finished).map(|finished| finished.status)
        };
        assert_eq!([status("|grep PONG", 0), status("| grep -qi pong 2>&1", 0)], [Some(0); 2]);
        assert_eq!([status("| grep -w PON", 0), status("> /dev/null | grep PONG", 0)], [Some(1); 2]);
        for rest in ["| grep '^PONG$'", "| grep -qx PONG", "| grep -E 'NOAUTH|^PO'", "| grep -w PONG"] {
            assert_eq!(status(rest, 0), Some(0), "{rest}");
        }
        for rest in ["| grep ^ONG", "| grep -x PON", "| grep 'NOAUTH|PONG'"] {
            assert_eq!(status(rest, 0), Some(1), "{rest}");
        }
        assert_eq!([status("|| exit 3", 0), status("|| exit 3", 1)], [Some(0), Some(3)]);
        for rest in ["&& y", "; y", "| grep -v PONG", "| grep P.NG", "| wc", "> file"] {
            assert_eq!(status(rest, 0), None, "{rest}");
        }
    }

    proptest! {
        #[test]
        fn a_quoted_word_stays_as_it_is(word in "[ -~]{0,20}") {
            let quoted = shlex::try_quote(&word).unwrap();
            prop_assert_eq!(read(&quoted).map(|mut all| all.remove(0).1), Some(vec![word.clone()]));
        }
    }
}
