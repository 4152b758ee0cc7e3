//! Decides which kept volumes a node deletes. A kept volume holds the data of a removed container.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::model::{DAY, KeptData, Millis};
use crate::sort;
use crate::volumes::prepare::DISK_RESERVE;

pub const KEEP_DAYS: u64 = 7;
pub const KEEP_TIME: Millis = KEEP_DAYS * DAY;
const MAX_PER_ENVIRONMENT: usize = 20;
/// Maximum number of [principal copies](principal_copies), the most valuable kept volumes, per environment.
/// Each process has up to two of them for each path, so the factor 4 is enough for two processes.
const MAX_PRINCIPAL_PER_ENVIRONMENT: usize = 4 * super::MAX_UNSAVED_PATHS;
const MAX_PREVIEW_COPY_BYTES: u64 = 100_000_000;
/// Divisor for the disk budget: kept volumes may use a quarter of the space that would be free without them.
const DISK_SHARE: u64 = 4;

/// Returns the volumes to delete, by their names in the container engine. `now` is on the cluster clock.
#[must_use]
pub fn excess(all: &[KeptData], free_bytes: u64, now: Millis) -> BTreeSet<&str> {
    let mut budget = total_bytes(all).saturating_add(free_bytes) / DISK_SHARE;
    let mut ranked: Vec<_> =
        all.iter().filter(|kept| kept.expires_at.is_none_or(|time| now < time)).collect();
    let principal = principal_copies(&ranked);
    let is_principal = |kept: &KeptData| principal.contains(kept.engine_name.as_str());
    // Among otherwise equal volumes, prefer those whose container ran longest, so that a crash loop cannot
    // displace the data of a container that has served for weeks.
    sort::by_key(&mut ranked, |kept| {
        Reverse((!kept.is_missing, is_principal(kept), kept.process.is_some(), kept.run_time))
    });
    let mut counts = BTreeMap::<_, usize>::new();
    ranked.retain(|kept| {
        let count = counts.entry((&kept.project, &kept.environment)).or_default();
        *count += 1;
        *count <= if is_principal(kept) { MAX_PRINCIPAL_PER_ENVIRONMENT } else { MAX_PER_ENVIRONMENT }
    });
    // Exempt principal copies from the disk budget for their first day. The disk has space for them, because
    // it already held the same data while the container existed.
    let is_exempt = |kept: &&KeptData| {
        is_principal(kept) && kept.expires_at.is_none_or(|time| time - now > KEEP_TIME - DAY)
    };
    let (mut retained, others): (Vec<_>, Vec<_>) = ranked.into_iter().partition(is_exempt);
    let (lasting, transient) = others.into_iter().partition(|kept| is_lasting(kept));
    for class in [lasting, transient] {
        let fitting = fit(class, budget);
        budget -= total_bytes(fitting.iter().copied());
        retained.extend(fitting);
    }
    let retained: BTreeSet<_> = retained.iter().map(|kept| kept.engine_name.as_str()).collect();
    all.iter().map(|kept| kept.engine_name.as_str()).filter(|name| !retained.contains(name)).collect()
}

/// Returns how many bytes a node may copy from one path in a container's own layer.
#[must_use]
pub fn max_copy_bytes(kept: &KeptData, free_bytes: u64) -> u64 {
    let bytes = free_bytes.saturating_sub(2 * DISK_RESERVE) / 2;
    if kept.preview { bytes.min(MAX_PREVIEW_COPY_BYTES) } else { bytes }
}

/// Whether the data comes from a long-running process, such as `web`, outside a preview. Such data has
/// priority over data from previews, jobs and one-off commands.
fn is_lasting(kept: &KeptData) -> bool {
    !kept.preview && kept.process.is_some()
}

/// Returns the names of the principal copies, which are the kept volumes that are deleted last. Each process
/// and path has up to two: the newest copy, and the copy whose container ran longest.
#[must_use]
pub fn principal_copies<'a>(all: &[&'a KeptData]) -> BTreeSet<&'a str> {
    let mut by_path = BTreeMap::<_, Vec<&KeptData>>::new();
    for kept in all.iter().filter(|kept| is_lasting(kept) && !kept.is_missing) {
        by_path
            .entry((&kept.project, &kept.environment, &kept.process, &kept.source.path))
            .or_default()
            .push(kept);
    }
    let newest = by_path.values().filter_map(|copies| copies.iter().max_by_key(|kept| kept.removed_at));
    let longest = by_path.values().filter_map(|copies| copies.iter().max_by_key(|kept| kept.run_time));
    newest.chain(longest).map(|kept| kept.engine_name.as_str()).collect()
}

/// Returns the volumes that fit into `budget` bytes. The budget is divided evenly between projects, and a
/// project's unused share goes to the other projects. `ranked` lists the most valuable volumes first.
fn fit(ranked: Vec<&KeptData>, mut budget: u64) -> Vec<&KeptData> {
    let mut by_project = BTreeMap::<_, Vec<_>>::new();
    for kept in ranked {
        by_project.entry(&kept.project).or_default().push(kept);
    }
    let mut projects: Vec<_> = by_project.into_values().collect();
    sort::by_key(&mut projects, |copies| total_bytes(copies.iter().copied()));
    let mut fitting = Vec::new();
    for (remaining_projects, copies) in (1..=projects.len() as u64).rev().zip(projects) {
        let mut share = budget / remaining_projects;
        for kept in copies {
            let bytes = total_bytes([kept]);
            if bytes <= share {
                (share, budget) = (share - bytes, budget - bytes);
                fitting.push(kept);
            }
        }
    }
    fitting
}

fn total_bytes<'a>(copies: impl IntoIterator<Item = &'a KeptData>) -> u64 {
    copies
        .into_iter()
        .filter(|kept| !kept.is_missing)
        .filter_map(|kept| kept.bytes)
        .fold(0, u64::saturating_add)
}
