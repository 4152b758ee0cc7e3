//! Formats backup status: how much data a machine failure would lose, and which Temps installation package is
//! stored in a backup destination.

use temps_core::text;

use crate::proto::{BackupPlace, Loss};

/// Describes the Temps package in a destination, such as `0.17.0 for amd64`, or explains why there is none.
#[must_use]
pub fn package(destination: &BackupPlace) -> String {
    match &destination.package {
        Some(package) => format!("{} for {}", package.version, package.architecture),
        None if destination.package_failure.is_empty() => "not known yet".to_owned(),
        None => format!("missing: {}", destination.package_failure),
    }
}

/// Describes how much data would be lost: `nothing`, `everything`, `unknown`, or a period such as
/// `the last 5h`. The period is rounded up.
#[must_use]
pub fn describe_loss(loss: Option<&Loss>) -> String {
    let Some(loss) = loss else { return "unknown".to_owned() };
    let Some(age) = loss.age_ms else { return loss.extent.clone() };
    let unit = [3_600_000, 60_000].into_iter().find(|unit| age >= 2 * unit).unwrap_or(1_000);
    format!("the last {}", text::duration(age.div_ceil(unit).max(1).saturating_mul(unit)))
}
