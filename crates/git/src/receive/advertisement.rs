//! The first message of a push, which tells the client what the node supports and which refs and objects it has.

use std::collections::BTreeSet;

use temps_api::backends::{Push, PushStage};
use temps_core::model::{CloneKind, ClusterState};
use temps_core::pushed_refs::{self, BRANCH_PREFIX};
use temps_project::git::ObjectFormat;

use super::packets::encode_lines;

const CAPABILITIES: &str = "report-status delete-refs side-band-64k quiet atomic ofs-delta push-options";

/// Returns the object format of the project's newest release.
pub(super) fn expected_format(state: &ClusterState, project: &str) -> ObjectFormat {
    let environments =
        state.project(project).into_iter().flat_map(|project| state.environments_of(project.id));
    let releases = environments.flat_map(|environment| state.releases.in_group(environment.id));
    let commits = releases.filter_map(|release| Some((release.id, &release.spec.commit.as_ref()?.hash)));
    commits.max().map(|(_, hash)| ObjectFormat::of_hash(hash)).unwrap_or_default()
}

/// Encodes the advertisement. `cached` are the objects in `format` that this node has with their history.
pub(super) fn encode(
    state: &ClusterState,
    push: &Push,
    format: ObjectFormat,
    cached: &BTreeSet<String>,
) -> Vec<u8> {
    let zero = "0".repeat(format.hex_len());
    let mut lines = Vec::new();
    // The remote helper lists the refs itself, so its nested git needs only the objects.
    if push.stage != PushStage::Full {
        let sender = state.project(&push.project).and_then(|p| p.pushed_refs.senders.get(&push.sender));
        for (name, listed) in pushed_refs::list(state, &push.project, &push.directory).refs {
            // Git refuses to move a branch from a commit that it lacks, and a shallow clone usually does.
            let applies_rules = !name.starts_with(BRANCH_PREFIX)
                || sender == Some(&CloneKind::Complete) && !listed.is_redeployable;
            // Git does not send the objects of an advertised hash.
            let hash = listed.hash.as_ref().filter(|hash| applies_rules && cached.contains(*hash));
            lines.push(format!("{} {name}", hash.unwrap_or(&zero)));
        }
    }
    lines.extend(cached.iter().map(|hash| format!("{hash} .have")));
    if lines.is_empty() {
        lines.push(format!("{zero} capabilities^{{}}"));
    }
    if let Some(first_line) = lines.first_mut() {
        // Git reads the hashes in the first format, and pushes in its own format if that is listed.
        let formats =
            std::iter::once(format).chain(ObjectFormat::ALL.into_iter().filter(|other| *other != format));
        let formats: String = formats.map(|format| format!(" object-format={}", format.name())).collect();
        first_line.push_str(&format!("\0{CAPABILITIES}{formats}"));
    }
    encode_lines(lines)
}
