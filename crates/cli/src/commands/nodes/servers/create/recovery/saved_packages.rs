//! Downloads the Temps packages that a lost cluster saved in its backup destination.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use temps_identity::recovery_files::{MAX_PACKAGE_BYTES, PackageName};
use temps_wire::backup::BackupHeader;

use crate::commands::backups::Destination;
use crate::commands::nodes::servers::packages::Package;

/// The architectures and the version for which the new machines need packages.
pub(super) struct Needs<'a> {
    pub(super) architectures: BTreeSet<&'a str>,
    /// The exact Temps version to install. Set if an interrupted run has already recovered the cluster on the
    /// first machine, because the other machines must get the same version.
    pub(super) version: Option<&'a str>,
}

/// Downloads the oldest saved Temps version that can read the backup and satisfies `needs`. Returns that
/// version, and its verified packages by architecture.
pub(super) async fn download(
    destination: &impl Destination,
    backup: &BackupHeader,
    needs: &Needs<'_>,
    report: &mut dyn FnMut(&str),
) -> Result<(String, BTreeMap<String, Package>), String> {
    let (dir, location) = (backup.files.dir(), destination.location());
    let mut versions = BTreeMap::<Version, Vec<PackageName>>::new();
    for file in destination.files(&dir, "temps_").await? {
        let package = backup.files.verify_package(&file.name);
        match package.and_then(|package| Some((package.version.parse().ok()?, package))) {
            Some(_) if file.bytes > MAX_PACKAGE_BYTES as u64 => {
                report(&format!("Skipped {}: it is damaged", file.name))
            }
            Some((version, package)) => versions.entry(version).or_default().push(package),
            None => {
                report(&format!("Skipped {}: this cluster did not write it for this recovery key", file.name))
            }
        }
    }
    let oldest = backup.program_version.parse::<Version>().map_err(|error| error.to_string())?;
    let mut unusable = Vec::new();
    for (version, packages) in &versions {
        let is_suitable = needs.version.map_or(*version >= oldest, |needed| needed == version.to_string());
        let mut files = BTreeMap::new();
        for package in packages {
            let PackageName { architecture, checksum, .. } = package;
            let mut label = format!("{version} for {architecture}");
            if is_suitable
                && needs.architectures.contains(&**architecture)
                && !files.contains_key(architecture)
            {
                let name = backup.files.package(package);
                let content = destination.read(&format!("{dir}{name}"), MAX_PACKAGE_BYTES).await;
                let content =
                    content.map_err(|error| format!("cannot read the package in {location}: {error}"))?;
                if let Some(bytes) = content.filter(|bytes| package.matches(bytes)) {
                    files.insert(architecture.clone(), Package { checksum: checksum.clone(), bytes });
                } else {
                    report(&format!("Skipped {name}: it is damaged"));
                    label.push_str(" (damaged)");
                }
            }
            unusable.push(label);
        }
        if is_suitable && files.len() == needs.architectures.len() {
            return Ok((version.to_string(), files));
        }
    }
    let needed = needs.version.map_or_else(|| format!("{oldest} or newer"), str::to_owned);
    let architectures = Vec::from_iter(needs.architectures.iter().copied()).join(" and ");
    let found =
        if unusable.is_empty() { "no package".to_owned() } else { format!("only {}", unusable.join(", ")) };
    Err(format!("the recovery needs Temps {needed} for {architectures}, but {location} has {found}"))
}

#[cfg(test)]
mod tests {
    use temps_identity::recovery::RecoverySecret;
    use temps_identity::recovery_files::PackageName;
    use temps_wire::backup::BackupHeader;

    use super::{Needs, download};
    use crate::commands::backups::search::tests::{Cluster, Share};

    #[tokio::test]
    async fn only_an_intact_package_of_the_cluster_that_can_read_the_backup_is_used() {
        let (share, key) = (Share::new(), RecoverySecret::random());
        let cluster = Cluster::new(&key);
        let mut backup = BackupHeader::read(&cluster.backup(0), &key).unwrap();
        backup.program_version = "1.1.0".to_owned();
        let save = |writer: &Cluster, version: &str, content: &[u8]| {
            let name = writer.files().package(&PackageName::new(version, "amd64", b"program"));
            share.write(&format!("{}{name}", backup.files.dir()), content);
        };
        let choose = async |architecture: &'static str, version: Option<&'static str>| {
            let (needs, mut lines) = (Needs { architectures: [architecture].into(), version }, 0);
            let result = download(&share.store(), &backup, &needs, &mut |_| lines += 1).await;
            (result.map_or_else(|error| error, |(version, _)| version), lines)
        };
        assert!(choose("amd64", None).await.0.ends_with("has no package"));

        save(&cluster, "1.0.0", b"program");
        save(&cluster, "1.1.0", b"trojan!");
        save(&Cluster::foreign(&key), "1.1.0", b"program");
        save(&cluster.with_new_key(&RecoverySecret::random()), "1.1.0", b"program");
        let (error, skipped) = choose("amd64", None).await;
        assert!(error.starts_with("the recovery needs Temps 1.1.0 or newer for amd64"), "{error}");
        assert!(
            error.ends_with("only 1.0.0 for amd64, 1.1.0 for amd64 (damaged)") && skipped == 3,
            "{error}"
        );

        save(&cluster, "1.10.0", b"program");
        save(&cluster, "1.2.0", b"program");
        assert_eq!(choose("amd64", None).await.0, "1.2.0");
        assert_eq!(choose("amd64", Some("1.10.0")).await.0, "1.10.0");
        assert!(choose("arm64", None).await.0.contains("for arm64, but"));
    }
}
