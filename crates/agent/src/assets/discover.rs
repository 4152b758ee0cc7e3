//! Which files of an instance are hashed assets, and at which URL: pure.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::assets::name::{self, Hashed};

use crate::runtime::Asset;

/// Where frameworks put public files, and the URL path of each directory unless a page says otherwise.
pub(super) const KNOWN: [(&str, &str); 9] = [
    // Next.js.
    (".next/static", "/_next/static"),
    // Nuxt.
    (".output/public", ""),
    // SvelteKit, React Router.
    ("build/client", ""),
    // Astro with a server, then Astro and Vite without.
    ("dist/client", ""),
    ("dist", ""),
    // Rails, Laravel, Symfony.
    ("public", ""),
    // Django.
    ("staticfiles", "/static"),
    ("static", "/static"),
    ("/usr/share/nginx/html", ""),
];

/// What to request from the instance: the file's size by URL path.
#[derive(Debug, Default)]
pub(super) struct Candidates(BTreeMap<String, u64>);

impl Candidates {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// Adds all files of a directory that the user named, whatever their names.
    pub(super) fn add_configured(&mut self, url: &str, files: &[Asset]) {
        let url = url.trim_end_matches('/');
        self.0.extend(files.iter().map(|file| (format!("{url}/{}", file.path), file.bytes)));
    }

    /// Adds the hashed files of a listing. `links` show which directory is served at which URL; `url` is the guess for the whole
    /// listing where they do not.
    pub(super) fn add(&mut self, url: Option<&str>, files: &[Asset], links: &BTreeSet<String>) {
        let mut mounts: BTreeSet<_> = links.iter().flat_map(|link| mounts(link, files)).collect();
        let guess = url.map(|url| format!("{url}/"));
        if mounts.is_empty() {
            mounts.extend(guess.as_deref().map(|url| ("", url)));
        }
        for (directory, url) in mounts {
            let below =
                |file: &Asset| Some((format!("{url}{}", file.path.strip_prefix(directory)?), file.bytes));
            self.add_hashed(files.iter().filter_map(below).collect(), links);
        }
    }

    /// A name that may be a word counts as hashed among other hashed names.
    fn add_hashed(&mut self, files: Vec<(String, u64)>, links: &BTreeSet<String>) {
        let hashed = |path: &String| if links.contains(path) { Hashed::Yes } else { name::hashed(path) };
        let directory = |path: &str| path[..path.len() - name::file_name(path).len()].to_owned();
        let mut balance = BTreeMap::<String, i64>::new();
        for (path, _) in &files {
            // Django keeps each original beside its hashed copy.
            *balance.entry(directory(path)).or_default() += match hashed(path) {
                Hashed::Yes => 2,
                Hashed::Maybe => 0,
                Hashed::No => -1,
            };
        }
        for (path, bytes) in files {
            let is_among_hashed = balance.get(&directory(&path)).is_some_and(|balance| *balance > 0);
            if hashed(&path) == Hashed::Yes || hashed(&path) == Hashed::Maybe && is_among_hashed {
                self.0.entry(path).or_insert(bytes);
            }
        }
    }

    /// Scripts, styles and fonts first, and small files before large ones, so that limits cut what matters least.
    pub(super) fn by_importance(self) -> Vec<(String, u64)> {
        let mut all: Vec<_> = self.0.into_iter().collect();
        all.sort_by_key(|(path, bytes)| (name::kind(path), *bytes));
        all
    }
}

/// Pairs of directory and URL path under which a link names a file: what remains of both without their longest common end.
fn mounts<'a>(link: &'a str, files: &'a [Asset]) -> Vec<(&'a str, &'a str)> {
    let common = |file: &Asset| -> usize {
        let same = file.path.rsplit('/').zip(link.rsplit('/')).take_while(|(a, b)| a == b && !a.is_empty());
        same.map(|(segment, _)| segment.len() + 1).sum()
    };
    let Some(longest) = files.iter().map(common).max().filter(|longest| *longest > 0) else {
        return Vec::new();
    };
    let best = files.iter().filter(|file| common(file) == longest);
    best.map(|file| (&file.path[..file.path.len() + 1 - longest], &link[..link.len() + 1 - longest]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Candidates;
    use crate::runtime::Asset;

    fn found(url: Option<&str>, files: &[&str], links: &[&str]) -> Vec<String> {
        let files: Vec<_> = files.iter().map(|path| Asset { path: (*path).to_owned(), bytes: 1 }).collect();
        let mut candidates = Candidates::default();
        candidates.add(url, &files, &links.iter().map(|link| (*link).to_owned()).collect());
        candidates.0.into_keys().collect()
    }

    #[test]
    fn one_link_shows_where_all_hashed_files_of_a_directory_are_served() {
        let files = [
            "srv/www/js/main.0a1b2c3d.js",
            "srv/www/js/lazy-qwxzkvbn.js",
            "srv/www/css/main.9f8e7d6c.css",
            "srv/www/img/logo-inverted.svg",
            "srv/www/sw.js",
            "srv/private/key.1a2b3c4d.json",
        ];
        let expected = ["/s/css/main.9f8e7d6c.css", "/s/js/lazy-qwxzkvbn.js", "/s/js/main.0a1b2c3d.js"];
        assert_eq!(found(None, &files, &["/s/js/main.0a1b2c3d.js"]), expected);
        assert_eq!(found(None, &files, &[]), [""; 0]);
    }

    #[test]
    fn a_known_directory_needs_no_link_and_a_link_corrects_its_url() {
        let files = ["chunks/a.js", "id/_buildManifest.js"];
        let guess = Some("/_next/static");
        assert_eq!(
            found(guess, &files, &[]),
            ["/_next/static/chunks/a.js", "/_next/static/id/_buildManifest.js"]
        );
        assert_eq!(
            found(guess, &files, &["/shop/_next/static/chunks/a.js"]),
            ["/shop/_next/static/chunks/a.js", "/shop/_next/static/id/_buildManifest.js"]
        );
    }
}
