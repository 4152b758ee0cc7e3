//! Reads the entries of an env file such as `.env`, with Compose's syntax.

/// One `NAME=VALUE`.
pub(crate) struct Entry<'a> {
    pub(crate) name: &'a str,
    /// The value without its quotes. References are not expanded, and each literal `$` is doubled.
    pub(crate) template: String,
    /// The comment lines directly above the entry, and its first line.
    pub(crate) context: &'a str,
}

/// An invalid entry. It never contains a value, which may be secret.
pub(crate) struct SyntaxError {
    /// The entry's position in the text, in bytes.
    pub(crate) offset: usize,
    pub(crate) reason: &'static str,
}

/// Returns the entries in order. Reading continues after an invalid name, but not after an unclosed quote.
pub(crate) fn entries(text: &str) -> impl Iterator<Item = Result<Entry<'_>, SyntaxError>> {
    let mut rest = text;
    std::iter::from_fn(move || next_entry(text, &mut rest))
}

/// Returns the first value of `name` that is not empty.
pub(crate) fn value(text: &str, name: &str) -> Option<String> {
    let entry = entries(text).flatten().find(|entry| entry.name == name && !entry.template.is_empty())?;
    Some(entry.template)
}

fn next_entry<'a>(text: &'a str, rest: &mut &'a str) -> Option<Result<Entry<'a>, SyntaxError>> {
    let mut start = text.len() - rest.len();
    let (offset, line, (key, value)) = loop {
        let offset = text.len() - rest.len();
        let line = rest.split_inclusive('\n').next()?;
        *rest = &rest[line.len()..];
        match line.split_once(['=', ':']) {
            _ if line.trim_start().starts_with('#') => {}
            Some(entry) => break (offset, line, entry),
            None => start = offset + line.len(),
        }
    };
    let name = key.trim_start().trim_start_matches("export ").trim();
    if name.is_empty() || name.contains(|c: char| !c.is_alphanumeric() && !"_.-[]".contains(c)) {
        return Some(Err(SyntaxError { offset, reason: "write NAME=VALUE" }));
    }
    let template = if value.trim_start().starts_with(['"', '\'']) {
        let Some((template, after)) = unquote(text[offset + key.len() + 1..].trim_start()) else {
            *rest = "";
            return Some(Err(SyntaxError { offset, reason: "the value has no closing quote" }));
        };
        // Skip the rest of the line, so that its comment does not count for the next entry.
        *rest = after.split_once('\n').map_or("", |(_, next)| next);
        template
    } else {
        value.split(" #").next().unwrap_or_default().trim().to_owned()
    };
    Some(Ok(Entry { name, template, context: &text[start..offset + line.len()] }))
}

/// Reads the quoted value at the start of `text`. Returns it with each literal `$` doubled, and the rest.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let (quote, mut value) = (chars.next()?, String::new());
    loop {
        match (chars.next()?, quote) {
            (c, _) if c == quote => return Some((value, chars.as_str())),
            ('$', '\'') => value.push_str("$$"),
            ('\\', _) => match (chars.next()?, quote) {
                (c, _) if c == quote => value.push(c),
                ('n', '"') => value.push('\n'),
                ('r', '"') => value.push('\r'),
                ('t', '"') => value.push('\t'),
                ('\\', '"') => value.push('\\'),
                ('$', '"') => value.push_str("$$"),
                ('$', _) => value.push_str("\\$$"),
                (c, _) => value.extend(['\\', c]),
            },
            (c, _) => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::entries;

    #[test]
    fn skips_invalid_lines_and_keeps_comments_with_their_entry() {
        let text =
            "# old\n\n# hex\nexport A=1 # one\n<your key>=2\nB=\"x\nC=y\" # two\nD='$z'\nE=\"open\nF=3";
        let found: Vec<_> = entries(text).flatten().collect();
        assert_eq!(
            Vec::from_iter(found.iter().map(|entry| (entry.name, &*entry.template, entry.context))),
            [("A", "1", "# hex\nexport A=1 # one\n"), ("B", "x\nC=y", "B=\"x\n"), ("D", "$$z", "D='$z'\n")]
        );
    }
}
