//! The options that git sets before it pushes.

use std::collections::BTreeSet;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    push_options: Vec<String>,
    pub(super) is_dry_run: bool,
    pub(super) is_atomic: bool,
    /// Whether git expects the object format in the list of refs.
    pub(super) wants_object_format: bool,
    /// The refs whose `--force-with-lease` git has verified against the list of refs.
    pub(super) leased_refs: BTreeSet<String>,
}

impl Options {
    /// Applies the text after `option`, and returns whether the option is supported.
    pub(super) fn set(&mut self, line: &str) -> bool {
        let (name, value) = line.split_once(' ').unwrap_or((line, ""));
        let value = unquote(value);
        match name {
            "push-option" => self.push_options.push(value),
            "dry-run" => self.is_dry_run = value == "true",
            "atomic" => self.is_atomic = value == "true",
            "object-format" => self.wants_object_format = true,
            "cas" => self.leased_refs.extend(value.split_once(':').map(|(name, _)| name.to_owned())),
            // Nodes never ask for a push certificate.
            "pushcert" => return value != "true",
            "force" | "force-if-includes" | "verbosity" | "progress" => {}
            _ => return false,
        }
        true
    }

    /// Returns the flags for the nested `git push`.
    pub(super) fn flags(&self) -> Vec<String> {
        let mut flags: Vec<_> =
            self.push_options.iter().map(|value| format!("--push-option={value}")).collect();
        flags.extend(self.is_dry_run.then(|| "--dry-run".to_owned()));
        flags.extend(self.is_atomic.then(|| "--atomic".to_owned()));
        flags
    }
}

/// Removes the C-style quoting that git applies to values with special or non-ASCII characters.
fn unquote(value: &str) -> String {
    let Some(quoted) = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return value.to_owned();
    };
    let (mut input, mut bytes) = (quoted.bytes(), Vec::new());
    while let Some(byte) = input.next() {
        let escaped = if byte == b'\\' { input.next() } else { None };
        bytes.push(match escaped {
            None => byte,
            Some(b't') => b'\t',
            Some(first @ b'0'..=b'3') => {
                input.by_ref().take(2).fold(first & 7, |sum, digit| (sum << 3) | (digit & 7))
            }
            Some(other) => other,
        });
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn translates_options() {
        let mut options = Options::default();
        for line in ["push-option detach", r#"push-option "a \"b\"""#, r#"cas "refs/heads/\303\274:1a2b""#] {
            assert!(options.set(line), "{line}");
        }
        assert!(options.set("dry-run false") && options.set("pushcert if-asked"));
        assert!(!options.set("cloning true") && !options.set("pushcert true"));
        assert_eq!(options.flags(), ["--push-option=detach", "--push-option=a \"b\""]);
        assert!(options.leased_refs.contains("refs/heads/ü"));
    }
}
