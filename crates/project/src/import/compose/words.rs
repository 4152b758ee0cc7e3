//! Splits `command` and `entrypoint` into words. Compose does that by itself, and runs no shell.

use crate::import::draft::Draft;
use crate::import::node::Node;

/// Uses a command. Returns `None` if it is not set.
pub(super) fn read(draft: &mut Draft, service: &str, node: &Node) -> Option<Vec<String>> {
    let Some(line) = node.template() else {
        let words = node.items().iter().filter_map(Node::template).map(str::to_owned);
        return (!node.is_null()).then(|| words.collect());
    };
    let (words, problem) = split(line);
    if let Some(problem) = problem {
        draft.add_note(format!("A command of {service} {problem}."));
    }
    Some(words)
}

fn split(line: &str) -> (Vec<String>, Option<&'static str>) {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut problem = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None | Some('"'), '\\') => {
                word.get_or_insert_default().extend(chars.next().map(|escaped| match escaped {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                }))
            }
            (None, '"' | '\'') => (quote, _) = (Some(c), word.get_or_insert_default()),
            (Some(open_quote), c) if c == open_quote => quote = None,
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The `2` of `2>` is no argument.
                word.take_if(|word| c == '>' && word.starts_with(|first: char| first.is_ascii_digit()));
                problem =
                    Some("ends at its first `;`, `&`, `|`, `<` or `>`, as in Compose, which runs no shell");
                break;
            }
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    (words, problem.or(quote.map(|_| "has an unclosed quote, which now ends with it")))
}
