//! Reads what places a commit in its repository, by which the cluster recognises an older commit or another
//! application.

use std::path::Path;

use temps_core::model::{Commit, Origin};
use temps_core::releasing::OLDER_COMMIT;

use super::{run, sanitize};

/// Returns the repository of a commit and the directory in it, as far as git knows them.
#[must_use]
pub fn origin(directory: &Path, hash: &str) -> Origin {
    let root = run(directory, &["rev-list", "--first-parent", "--max-parents=0", hash, "--"]);
    // In a shallow clone, git reports the oldest commit that it has as the first.
    let repository =
        root.map(|root| root.trim().to_owned()).filter(|root| parents(directory, root).is_empty());
    // The second argument fails if the commit does not have the directory.
    let prefix = run(directory, &["rev-parse", "--show-prefix", &format!("{hash}:./")]);
    let directory = prefix.and_then(|text| Some(sanitize(text.lines().next()?.trim_end_matches('/'))));
    Origin { repository, directory, ..Origin::default() }
}

/// Returns the names of the harms that a commit's message accepts, as in `[accept no-password]`. It cannot accept
/// being older, because it was written while the commit was the newest.
#[must_use]
pub fn accepted_harms(directory: &Path, hash: &str) -> Vec<String> {
    let message = run(directory, &["log", "-1", "--no-show-signature", "--format=%B", hash, "--"]);
    let markers = message.iter().flat_map(|message| message.split("[accept ").skip(1));
    let names =
        markers.filter_map(|rest| Some(rest.split_once(']')?.0)).flat_map(|names| names.split([',', ' ']));
    names.filter(|name| !name.is_empty() && *name != OLDER_COMMIT).map(sanitize).take(MAX_ACCEPTED).collect()
}

const MAX_ACCEPTED: usize = 100;

/// Returns the abbreviated hashes of a commit's nearest ancestors.
pub(super) fn ancestors(directory: &Path, hash: &str) -> Vec<String> {
    let limit = format!("--max-count={}", Commit::MAX_ANCESTORS);
    let listed = run(directory, &["rev-list", "--skip=1", &limit, hash, "--"]).unwrap_or_default();
    let mut hashes: Vec<_> = listed.lines().map(str::to_owned).collect();
    if hashes.is_empty() {
        hashes = parents(directory, hash);
    }
    let abbreviated = hashes.iter().filter_map(|hash| hash.get(..Commit::ANCESTOR_LEN));
    abbreviated.take(Commit::MAX_ANCESTORS).map(str::to_owned).collect()
}

/// Reads the parents from the commit itself, which names them even if the clone lacks them.
fn parents(directory: &Path, hash: &str) -> Vec<String> {
    let object = run(directory, &["cat-file", "commit", hash]).unwrap_or_default();
    let header = object.lines().take_while(|line| !line.is_empty());
    header.filter_map(|line| line.strip_prefix("parent ")).map(str::to_owned).collect()
}
