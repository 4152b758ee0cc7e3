//! Pure logic that determines which files of an instance are hashed assets and at which URLs they are served.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::assets::name::{self, HashLikelihood};

use crate::runtime::Asset;

/// Public directories of common frameworks, each with its default URL path. A URL path inferred from a page's
/// links overrides the default.
pub(super) const FRAMEWORK_DIRS: [(&str, &str); 9] = [
    // Next.js.
    (".next/static", "/_next/static"),
    // Nuxt.
    (".output/public", ""),
    // SvelteKit, React Router.
    ("build/client", ""),
    // Server-rendered Astro, then static Astro and Vite.
    ("dist/client", ""),
    ("dist", ""),
    // Rails, Laravel, Symfony.
    ("public", ""),
    // Django.
    ("staticfiles", "/static"),
    ("static", "/static"),
    ("/usr/share/nginx/html", ""),
];

/// Maximum total length of the paths that are compared or stored for one release. This limits the time and
/// memory that the search for assets takes.
const MAX_WORK_BYTES: usize = 2 * Asset::MAX_LISTING_BYTES;

/// Files to request from the instance.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Each file's size, by URL path.
    files: BTreeMap<String, u64>,
    work_bytes: usize,
}

impl Candidates {
    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.files.contains_key(path)
    }

    /// Whether the search stopped early because it exceeded `MAX_WORK_BYTES`.
    pub(super) fn is_incomplete(&self) -> bool {
        self.work_bytes > MAX_WORK_BYTES
    }

    /// Counts a candidate file toward `MAX_WORK_BYTES`. Returns `false` once that limit is exceeded.
    fn may_consider(&mut self, url: &str, file: &Asset) -> bool {
        self.work_bytes += url.len() + file.listed_bytes();
        !self.is_incomplete()
    }

    /// Adds all files of a user-configured directory, whether or not their names are hashed.
    pub(super) fn add_configured_files(&mut self, url: &str, files: &[Asset]) {
        let url = url.trim_end_matches('/');
        for file in files {
            if self.may_consider(url, file) {
                self.files.insert(format!("{url}/{}", file.path), file.bytes);
            }
        }
    }

    /// Adds the files that have hashed names. Infers from `links` which directory is served at which URL. If
    /// no link matches a file, assumes that `files` are served under `url`.
    pub(super) fn add(&mut self, url: Option<&str>, files: &[Asset], links: &BTreeSet<String>) {
        let mut files: Vec<_> = files.iter().collect();
        files.sort_by_cached_key(|&file| name::file_name(&file.path));
        let mut mounts = BTreeSet::new();
        for link in links {
            let file_name = name::file_name(link);
            let first = files.partition_point(|file| name::file_name(&file.path) < file_name);
            let namesakes = files[first..]
                .iter()
                .copied()
                .take_while(|file| name::file_name(&file.path) == file_name && self.may_consider(link, file));
            mounts.extend(infer_mounts(link, &namesakes.collect::<Vec<_>>()));
        }
        files.sort_unstable_by_key(|&file| &file.path);
        let default_url = url.map(|url| format!("{url}/"));
        if mounts.is_empty() {
            mounts.extend(default_url.as_deref().map(|url| ("", url)));
        }
        for (directory, url) in mounts {
            let first = files.partition_point(|file| file.path.as_str() < directory);
            let served = files[first..].iter().map_while(|file| {
                let rest = file.path.strip_prefix(directory)?;
                self.may_consider(url, file).then(|| (format!("{url}{rest}"), file.bytes))
            });
            let served = served.collect();
            self.add_hashed_files(served, links);
        }
    }

    /// Adds files with hashed names. A name whose apparent hash could be an ordinary word is added only if
    /// most names in its directory are hashed.
    fn add_hashed_files(&mut self, files: Vec<(String, u64)>, links: &BTreeSet<String>) {
        let hash_likelihood_of = |path: &String| {
            if links.contains(path) { HashLikelihood::Yes } else { name::hash_likelihood(path) }
        };
        let parent_dir = |path: &str| path[..path.len() - name::file_name(path).len()].to_owned();
        let mut dir_scores = BTreeMap::<String, i64>::new();
        for (path, _) in &files {
            // Hashed names count double because Django keeps each original next to its hashed copy.
            *dir_scores.entry(parent_dir(path)).or_default() += match hash_likelihood_of(path) {
                HashLikelihood::Yes => 2,
                HashLikelihood::Maybe => 0,
                HashLikelihood::No => -1,
            };
        }
        for (path, bytes) in files {
            let in_hashed_dir = dir_scores.get(&parent_dir(&path)).is_some_and(|score| *score > 0);
            if hash_likelihood_of(&path) == HashLikelihood::Yes
                || hash_likelihood_of(&path) == HashLikelihood::Maybe && in_hashed_dir
            {
                self.files.entry(path).or_insert(bytes);
            }
        }
    }

    /// Sorts the files so that limits drop the least important ones: scripts, styles and fonts come first,
    /// and smaller files precede larger ones.
    pub(super) fn into_priority_order(self) -> Vec<(String, u64)> {
        let mut files: Vec<_> = self.files.into_iter().collect();
        files.sort_by_cached_key(|(path, bytes)| (name::kind(path), *bytes));
        files
    }
}

/// Returns the (directory, URL prefix) pairs that map a file to `link`, by stripping the longest common path
/// suffix from both.
fn infer_mounts<'a>(link: &'a str, files: &[&'a Asset]) -> Vec<(&'a str, &'a str)> {
    let common_suffix_len = |file: &Asset| -> usize {
        let common_segments =
            file.path.rsplit('/').zip(link.rsplit('/')).take_while(|(a, b)| a == b && !a.is_empty());
        common_segments.map(|(segment, _)| segment.len() + 1).sum()
    };
    let Some(max_suffix_len) =
        files.iter().copied().map(common_suffix_len).max().filter(|max_suffix_len| *max_suffix_len > 0)
    else {
        return Vec::new();
    };
    let best_matches = files.iter().copied().filter(|file| common_suffix_len(file) == max_suffix_len);
    best_matches
        .map(|file| {
            (&file.path[..file.path.len() + 1 - max_suffix_len], &link[..link.len() + 1 - max_suffix_len])
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Candidates;
    use crate::runtime::Asset;

    fn candidate_paths(url: Option<&str>, files: &[&str], links: &[&str]) -> Vec<String> {
        let files: Vec<_> = files.iter().map(|path| Asset { path: (*path).to_owned(), bytes: 1 }).collect();
        let mut candidates = Candidates::default();
        candidates.add(url, &files, &links.iter().map(|link| (*link).to_owned()).collect());
        candidates.files.into_keys().collect()
    }

    #[test]
    fn infers_directory_url_from_one_link() {
        let files = [
            "srv/www/js/main.0a1b2c3d.js",
            "srv/www/js/lazy-qwxzkvbn.js",
            "srv/www/css/main.9f8e7d6c.css",
            "srv/www/img/logo-inverted.svg",
            "srv/www/sw.js",
            "srv/private/key.1a2b3c4d.json",
        ];
        let expected = ["/s/css/main.9f8e7d6c.css", "/s/js/lazy-qwxzkvbn.js", "/s/js/main.0a1b2c3d.js"];
        assert_eq!(candidate_paths(None, &files, &["/s/js/main.0a1b2c3d.js"]), expected);
        assert_eq!(candidate_paths(None, &files, &[]), [""; 0]);
    }

    #[test]
    fn page_that_names_one_file_under_many_prefixes_stops_at_the_limit() {
        let files: Vec<_> =
            (0..2_000).map(|n| Asset { path: format!("chunk{n}-1a2b3c4d.js"), bytes: 0 }).collect();
        let search = |link: fn(usize) -> String| {
            let mut candidates = Candidates::default();
            candidates.add(Some(""), &files, &(0..2_000).map(link).collect());
            candidates
        };
        let usual = search(|n| format!("/js/chunk{n}-1a2b3c4d.js"));
        assert_eq!((usual.files.len(), usual.is_incomplete()), (2_000, false));
        let repeated = search(|n| format!("/{n:0200}/chunk0-1a2b3c4d.js"));
        assert!(repeated.is_incomplete() && !repeated.is_empty());
        assert!(repeated.files.keys().map(String::len).sum::<usize>() < 50 << 20);
    }

    #[test]
    fn framework_directory_uses_default_url_unless_link_overrides_it() {
        let files = ["chunks/a.js", "id/_buildManifest.js"];
        let default_url = Some("/_next/static");
        assert_eq!(
            candidate_paths(default_url, &files, &[]),
            ["/_next/static/chunks/a.js", "/_next/static/id/_buildManifest.js"]
        );
        assert_eq!(
            candidate_paths(default_url, &files, &["/shop/_next/static/chunks/a.js"]),
            ["/shop/_next/static/chunks/a.js", "/shop/_next/static/id/_buildManifest.js"]
        );
    }
}
