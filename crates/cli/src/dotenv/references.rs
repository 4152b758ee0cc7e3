//! Expands references such as `${NAME}` in a `.env` file, using the variables defined on earlier lines. The
//! process's own environment variables are never read.

use std::collections::BTreeMap;

use super::quoting_hint;

/// Maximum total size of the text that a file's references expand to. A larger result would exceed the size
/// limit for an environment's variables anyway.
pub(super) const MAX_EXPANDED_BYTES: usize = 1 << 20;
/// Maximum nesting depth of defaults, as in `${A:-${B:-c}}`.
const MAX_DEPTH: usize = 32;

/// Expands the references in the value of the variable `key`, and subtracts the length of the inserted text
/// from `remaining_bytes`.
pub(super) fn expand(
    key: &str,
    value: &str,
    variables: &BTreeMap<String, String>,
    remaining_bytes: &mut usize,
) -> Result<String, String> {
    let mut reader = Reader { rest: value, variables, remaining_bytes };
    let mut result = String::new();
    let Err(problem) = reader.text(Some(&mut result), 0) else { return Ok(result) };
    let reason = match problem {
        Problem::Undefined(name) => format!(
            "refers to {name}, which no earlier line sets; set it above this line, or write its value in place of `${{{name}}}`"
        ),
        Problem::Dollar => {
            format!("contains `$`, which Compose and the shell expand; {}", quoting_hint(key, value))
        }
        Problem::UndefinedWord => format!(
            "contains `$` before a name that no earlier line sets; set that variable above this line, or {}",
            quoting_hint(key, value)
        ),
        Problem::Syntax => format!(
            "has a reference that is neither `${{NAME}}` nor `${{NAME:-default}}`; correct it, or {}",
            quoting_hint(key, value)
        ),
        Problem::TooDeep => {
            format!("nests references more than {MAX_DEPTH} levels deep; write the value out")
        }
        Problem::TooLarge => format!(
            "expands the file by more than {} MiB, which no environment can hold; remove some references",
            MAX_EXPANDED_BYTES >> 20
        ),
    };
    Err(format!("the value of {key} {reason}"))
}

enum Problem<'a> {
    Undefined(&'a str),
    /// A `$NAME` reference to an undefined variable. The error omits the name, because the text may really be
    /// part of a password that contains `$`.
    UndefinedWord,
    /// A `$` that starts no reference.
    Dollar,
    Syntax,
    TooDeep,
    TooLarge,
}

struct Reader<'a> {
    rest: &'a str,
    variables: &'a BTreeMap<String, String>,
    remaining_bytes: &'a mut usize,
}

impl<'a> Reader<'a> {
    /// Expands text into `output`: the whole value if `depth` is 0, or else the default in `${NAME:-default}`
    /// up to its `}`. `output` is `None` for an unused default, which is parsed and then discarded.
    fn text(&mut self, mut output: Option<&mut String>, depth: usize) -> Result<(), Problem<'a>> {
        if depth > MAX_DEPTH {
            return Err(Problem::TooDeep);
        }
        loop {
            // Inside a default, also stop at `{`, so that the caller rejects it as ambiguous. Compose matches
            // nested braces there, but the shell does not.
            let literal = self.take_until(|c| c == '$' || depth > 0 && matches!(c, '{' | '}'));
            if let Some(output) = &mut output {
                output.push_str(literal);
            }
            if !self.skip("$") {
                return Ok(());
            }
            self.reference(output.as_deref_mut(), depth)?;
        }
    }

    /// Reads what follows a `$`.
    fn reference(&mut self, mut output: Option<&mut String>, depth: usize) -> Result<(), Problem<'a>> {
        let has_braces = self.skip("{");
        let name = self.take_until(|c| !c.is_ascii_alphanumeric() && c != '_');
        if name.chars().next().is_none_or(|first| first.is_ascii_digit()) {
            return Err(if has_braces { Problem::Syntax } else { Problem::Dollar });
        }
        let value = self.variables.get(name);
        if has_braces {
            let replaces_empty = self.skip(":-");
            if replaces_empty || self.skip("-") {
                let needs_default = value.is_none_or(|value| replaces_empty && value.is_empty());
                self.text(output.take_if(|_| needs_default), depth + 1)?;
            }
            if !self.skip("}") {
                return Err(Problem::Syntax);
            }
        }
        if let Some(output) = output {
            let value =
                value.ok_or(if has_braces { Problem::Undefined(name) } else { Problem::UndefinedWord })?;
            *self.remaining_bytes = self.remaining_bytes.checked_sub(value.len()).ok_or(Problem::TooLarge)?;
            output.push_str(value);
        }
        Ok(())
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(is_end).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::dotenv::parse;

    #[test]
    fn expands_the_variables_of_earlier_lines() {
        for (text, value) in [
            ("\"${A} $A\"", "a a"),
            ("postgres://u:${PW}@db/$A-1 # $NONE", "postgres://u:$A#;@db/a-1"),
            ("'${A}'", "${A}"),
            ("{$A}${EMPTY}", "{a}"),
            ("${NONE:-b}${EMPTY:-c}${EMPTY-d}${NONE-e}${K:-}", "bce"),
            ("${NONE:-${EMPTY:-é$A}}/${A:-${NONE}}", "éa/a"),
        ] {
            assert_eq!(parse(&format!("A=a\nEMPTY=\nPW='$A#;'\nK={text}")).unwrap()["K"], value, "{text}");
        }
    }

    #[test]
    fn explains_references_that_it_cannot_expand() {
        for (text, expected) in [
            ("${LATER}", "refers to LATER, which no earlier line sets"),
            ("${PATH}", "refers to PATH,"),
            ("${K}", "refers to K,"),
            ("$$A", "contains `$`,"),
            ("$(id)", "contains `$`,"),
            ("${A", "neither `${NAME}` nor"),
            ("${A:+b}", "neither `${NAME}` nor"),
            ("${A:-{b}}", "neither `${NAME}` nor"),
            ("${A};b", "after replacing any reference with its value"),
            (&"${B:-".repeat(10_000), "32 levels"),
            (&"$A".repeat(1_025), "1 MiB"),
        ] {
            let error = parse(&format!("A={}\nK={text}\nLATER=1", "a".repeat(1_024))).unwrap_err();
            assert!(error.line == 2 && error.reason.contains(expected), "{text}: {error}");
        }
    }
}
