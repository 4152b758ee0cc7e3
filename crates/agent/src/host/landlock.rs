//! Starts processes in a Landlock sandbox. The caller provides the rules, which differ for applications and
//! git.

use std::io;

use landlock::{ABI, Access, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreated};

/// The oldest Landlock ABI that allows moving files between directories (Linux 5.19).
pub(super) const MIN_ABI: ABI = ABI::V2;

/// Whether the kernel has Landlock enabled, in a version that is recent enough.
#[must_use]
pub fn is_supported() -> bool {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    ruleset.handle_access(AccessFs::from_all(MIN_ABI)).and_then(Ruleset::create).is_ok()
}

/// Calls `spawn` under `rules`, which the new process inherits. Landlock restricts a thread permanently, so
/// `spawn` runs on a temporary thread.
///
/// # Errors
/// Fails if the kernel refuses the rules, or if `spawn` fails.
pub fn spawn_restricted<T: Send>(
    rules: RulesetCreated,
    spawn: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let restrict_and_spawn = || {
        rules.restrict_self().map_err(io::Error::other)?;
        spawn()
    };
    let result = std::thread::scope(|scope| scope.spawn(restrict_and_spawn).join());
    result.unwrap_or_else(|_| Err(io::Error::other("the spawning thread panicked")))
}
