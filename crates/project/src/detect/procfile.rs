//! Reads start commands from a Heroku-style `Procfile`.

use super::Tree;

/// Returns the command of the `Procfile`'s `web` entry.
pub(super) fn web_command(tree: &Tree) -> Option<&str> {
    entries(tree).find(|(name, _)| *name == "web").map(|(_, command)| command)
}

/// Returns the name and command of each valid entry.
pub(crate) fn entries(tree: &Tree) -> impl Iterator<Item = (&str, &str)> {
    tree.text("Procfile").lines().filter_map(parse_line)
}

/// Splits `NAME: COMMAND`.
pub(crate) fn parse_line(line: &str) -> Option<(&str, &str)> {
    let (name, command) = line.split_once(':')?;
    let (name, command) = (name.trim(), command.trim());
    let is_valid_name =
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    (is_valid_name && !command.is_empty()).then_some((name, command))
}

#[cfg(test)]
mod tests {
    use super::{entries, web_command};
    use crate::detect::Tree;

    #[test]
    fn finds_web_command_and_other_entries() {
        let tree = Tree::from_files(&[(
            "Procfile",
            "# web: no\nweb:  gunicorn app:app  \r\nworker: python w.py\nclock:\n",
        )]);
        assert_eq!(web_command(&tree), Some("gunicorn app:app"));
        assert_eq!(Vec::from_iter(entries(&tree).map(|(name, _)| name)), ["web", "worker"]);
        assert_eq!(web_command(&Tree::default()), None);
    }
}
