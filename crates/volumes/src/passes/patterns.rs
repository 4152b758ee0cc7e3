//! Selects paths for restic, whatever their number and their characters.

use std::collections::BTreeSet;

/// restic compares every file with every pattern.
pub(super) const MAX_PATTERNS: usize = 200;

/// A bounded set of restic patterns that match at least the added paths.
pub(super) struct Patterns {
    patterns: BTreeSet<String>,
    /// Paths are cut to this many segments.
    depth: usize,
}

impl Default for Patterns {
    fn default() -> Self {
        Self { patterns: BTreeSet::new(), depth: 16 }
    }
}

impl Patterns {
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(String::as_str)
    }

    pub(super) fn add(&mut self, path: &str) {
        let mut pattern = String::new();
        for c in cut(path, self.depth).chars() {
            if c.is_ascii_alphanumeric() || "/._-".contains(c) {
                pattern.push(c);
            } else if !pattern.ends_with('*') {
                pattern.push('*');
            }
        }
        self.patterns.insert(pattern);
        while self.patterns.len() > MAX_PATTERNS && self.depth > 2 {
            self.depth -= 1;
            self.patterns = self.patterns.iter().map(|pattern| cut(pattern, self.depth).to_owned()).collect();
        }
    }
}

fn cut(path: &str, depth: usize) -> &str {
    path.match_indices('/').nth(depth).map_or(path, |(at, _)| &path[..at])
}

#[cfg(test)]
mod tests {
    use super::Patterns;

    #[test]
    fn patterns_cover_odd_names_and_become_directories_when_many() {
        let mut set = Patterns::default();
        set.add("/volumes/data/[ü] $x\n.db");
        assert_eq!(Vec::from_iter(&set.patterns), ["/volumes/data/*x*.db"]);
        (0..1_000).for_each(|n| set.add(&format!("/volumes/data/uploads/{n}")));
        assert_eq!(Vec::from_iter(&set.patterns), ["/volumes/data/*x*.db", "/volumes/data/uploads"]);
    }
}
