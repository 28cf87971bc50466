//! Derives a task's name from the type of its future.

/// Returns the path of the outermost function that defines a future in this type, without generic arguments.
/// If the type has no such future, returns its own path.
pub(super) fn function_of(future_type: &str) -> String {
    // The path that is being read, for each depth of angle brackets.
    let mut paths = vec![String::new()];
    let mut outermost: Option<(usize, String)> = None;
    for character in future_type.replace("->", "").chars() {
        let depth = paths.len() - 1;
        match character {
            '<' => paths.push(String::new()),
            '>' if depth > 0 => paths.truncate(depth),
            '{' if outermost.as_ref().is_none_or(|(found, _)| depth < *found) => {
                outermost = Some((depth, paths[depth].replace("::::", "::")));
            }
            _ if character.is_alphanumeric() || "_:".contains(character) => paths[depth].push(character),
            _ => paths[depth].clear(),
        }
    }
    outermost.as_ref().map_or(&paths[0], |(_, path)| path).trim_matches(':').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_named_after_its_outermost_function() {
        for (future_type, name) in [
            ("a::run::{{closure}}::{{closure}}", "a::run"),
            ("t::Local<s::Arc<fn() -> u8>, a::Driver<b::C>::run::{{closure}}>", "a::Driver::run"),
            ("a::accept<b::serve::{{closure}}>::{{closure}}", "a::accept"),
            ("a::<impl b::C>::run::{{closure}}", "a::run"),
            ("c::Pin<a::Box<dyn f::Future<Output = ()>>>", "c::Pin"),
        ] {
            assert_eq!(function_of(future_type), name);
        }
    }
}
