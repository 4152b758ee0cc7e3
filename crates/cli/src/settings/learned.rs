//! The nodes of each cluster, as the cluster listed them, so that commands still work if the node of the
//! login is down.
//!
//! They have their own file, and are tried after the endpoints that the user gave. If the file is lost, the
//! next command asks the cluster again.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::user_file::write_private;

/// The nodes are asked for again after this time, as they change rarely.
const FRESH: Duration = Duration::from_secs(60);
/// A cluster with fewer nodes is probably being set up, so they are asked for after every command.
const COMPLETE: usize = 3;

/// Endpoints by context.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Learned {
    contexts: BTreeMap<String, Vec<String>>,
}

impl Learned {
    /// The content of the file; empty if there is none, or it is damaged.
    pub(super) fn load(path: &Path) -> Self {
        std::fs::read_to_string(path).ok().and_then(|text| toml::from_str(&text).ok()).unwrap_or_default()
    }

    /// The endpoints that the user gave, followed by those that were learned.
    pub(super) fn after(&self, context: &str, given: &[String]) -> Vec<String> {
        let learned = self.contexts.get(context).into_iter().flatten();
        let new = learned.filter(|endpoint| !given.contains(endpoint));
        given.iter().chain(new).cloned().collect()
    }

    /// Whether the nodes of a context were asked for lately.
    pub(crate) fn is_fresh(&self, context: &str, path: &Path) -> bool {
        let written = std::fs::metadata(path).and_then(|metadata| metadata.modified());
        let age = written.ok().and_then(|written| written.elapsed().ok());
        self.contexts.get(context).is_some_and(|known| known.len() >= COMPLETE)
            && age.is_some_and(|age| age < FRESH)
    }

    /// Stores the nodes of a context, or forgets it if there are none. Errors of the file are ignored.
    pub(crate) fn keep(&mut self, context: &str, endpoints: Vec<String>, path: &Path) {
        if endpoints.is_empty() {
            self.contexts.remove(context);
        } else {
            self.contexts.insert(context.to_owned(), endpoints);
        }
        if let Ok(text) = toml::to_string(self) {
            let _ = write_private(path, &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Learned;

    #[test]
    fn what_was_given_comes_first_and_nothing_twice() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("nodes.toml");
        let text = |all: &[&str]| all.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>();
        let mut learned = Learned::load(&path);
        assert!(!learned.is_fresh("prod", &path));
        learned.keep("prod", text(&["a:1", "b:1"]), &path);
        let read = Learned::load(&path);
        assert_eq!(read, learned);
        assert_eq!(read.after("prod", &text(&["b:1", "x:1"])), ["b:1", "x:1", "a:1"]);
        assert_eq!(read.after("lab", &text(&["x:1"])), ["x:1"]);
        assert!(!read.is_fresh("prod", &path), "a third node may be joining");
        learned.keep("prod", text(&["a:1", "b:1", "c:1"]), &path);
        assert!(learned.is_fresh("prod", &path) && !learned.is_fresh("lab", &path));
        std::fs::write(&path, "contexts = 3").unwrap();
        assert_eq!(Learned::load(&path), Learned::default());
    }
}
