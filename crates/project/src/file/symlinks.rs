//! `[build.symlinks]`: links paths inside the application's code directory to paths on a volume.

use std::collections::BTreeMap;

use super::BuildRules;
use super::entry::Entry;
use crate::dockerfile::{Dockerfile, resolve};
use crate::pattern::is_match;

pub(super) fn parse(build: Entry<'_>) -> BTreeMap<String, String> {
    let is_plain = |path: &str| is_match(r"^/[\w./-]+$", path) && resolve("", path) == path;
    for (path, entry) in build.at("symlinks").entries() {
        let (path, target) = (path.text(), entry.text());
        if !is_plain(path) || !is_plain(target) || path == target {
            let message = "a link needs two different absolute paths of letters, digits, `.`, `-` and `_`";
            entry.report_with_help(message, "for example:  \"/app/db.sqlite3\" = \"/data/db.sqlite3\"");
        } else if build.get("image").or(build.get("target")).is_some() {
            let message = "links are added to the last stage of a Dockerfile, so they have no effect with `image` or `target`";
            entry.report_with_help(message, "create the link in the image's Dockerfile");
        }
    }
    build.at("symlinks").to_map()
}

impl BuildRules {
    /// Returns `dockerfile` with added steps that create the `[build.symlinks]`, or `None` if there are none.
    /// A file that already exists at a symlink's path is moved to the symlink's target, so that the container
    /// engine copies it into a new volume.
    pub(crate) fn with_symlinks(&self, dockerfile: &str) -> Option<String> {
        if self.symlinks.is_empty() {
            return None;
        }
        let user = Dockerfile::parse(dockerfile, None).image.user;
        let mut lines = vec![dockerfile.trim_end().to_owned()];
        lines.extend(user.is_some().then(|| "USER 0".to_owned()));
        for (path, target) in &self.symlinks {
            let own = user.as_ref().map(|user| format!(" && chown -R {user} {target}")).unwrap_or_default();
            lines.push(format!(
                "RUN mkdir -p $(dirname {path}) $(dirname {target}) && if [ -e {path} ]; then mv {path} {target}{own}; fi && ln -s {target} {path}"
            ));
        }
        lines.extend(user.map(|user| format!("USER {user}")));
        Some(lines.join("\n") + "\n")
    }
}
