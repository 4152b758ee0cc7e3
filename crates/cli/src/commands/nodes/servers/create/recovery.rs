//! Finds the Temps packages to install for a recovery, and runs `temps recover` on the first machine.

mod mounted;
mod saved_packages;

use std::collections::BTreeMap;
use std::path::Path;

use temps_bucket::{Location, ObjectStore};
use temps_core::model::BackupTarget;
use temps_identity::recovery::RecoverySecret;
use temps_wire::proto::AddBackupPlaceRequest;

use self::mounted::MountedDirectory;
use self::saved_packages::Needs;
use super::CreateArgs;
use crate::commands::Console;
use crate::commands::backups::{BackupSearch, Destination, read_recovery_key};
use crate::commands::nodes::servers::Problems;
use crate::commands::nodes::servers::machine::Machine;
use crate::commands::nodes::servers::packages::{Package, PackageArgs, Packages};
use crate::commands::nodes::servers::ssh::Ssh;
use crate::exit::Failure;
use crate::screen::escape;

pub(super) struct Recovery {
    key: RecoverySecret,
    target: BackupTarget,
    backup: Option<String>,
    /// The command to run through SSH: the script function `recover`, followed by its arguments. The
    /// arguments include secret keys.
    words: Vec<String>,
}

impl Recovery {
    pub(super) fn read(console: &mut Console, args: &CreateArgs) -> Result<Self, Failure> {
        let backups = args.backups.clone();
        if backups.rehearse && args.machines.len() > 1 {
            return Err(Failure::usage("a rehearsal runs on one machine; name only one"));
        }
        let key = read_recovery_key(&console.cwd.join(backups.key_file.unwrap_or_default()))?;
        let source = backups.bucket.into_request(console, backups.backups.unwrap_or_default())?;
        let AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. } = &source;
        let target =
            Location { to, endpoint, region, access_key, secret_key }.parse().map_err(Failure::usage)?;
        let flags = [
            ("from", to),
            ("s3-endpoint", endpoint),
            ("region", region),
            ("access-key", access_key),
            ("backup", &backups.backup.clone().unwrap_or_default()),
        ];
        let mut words = vec!["recover".to_owned(), key.reveal(), secret_key.clone()];
        words.extend(
            flags
                .iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, value)| format!("--{name}={value}")),
        );
        words.extend(backups.rehearse.then(|| "--rehearse".to_owned()));
        Ok(Self { key, target, backup: backups.backup, words })
    }

    /// Downloads the Temps packages that the lost cluster saved in its backup destination. Uses
    /// [`Packages::load`] instead if the user has named a package location. If the download fails, falls back
    /// to any packages in the local `dist` directory.
    pub(super) async fn load_packages(
        &self,
        console: &mut Console,
        args: &PackageArgs,
        version: Option<&str>,
        machines: &[&Machine],
        problems: &mut Problems,
    ) -> Packages {
        let Some(first) = machines.first() else { return Packages::default() };
        if !args.is_named(console) {
            // Skip machines without dpkg, which report no architecture. Other checks reject them.
            let architectures = machines.iter().map(|machine| machine.system.architecture.as_str());
            let needs =
                Needs { architectures: architectures.filter(|name| !name.is_empty()).collect(), version };
            let result = match &self.target {
                BackupTarget::Directory { path } => {
                    self.download(console, &MountedDirectory { ssh: &first.ssh, path }, &needs).await
                }
                BackupTarget::Bucket { .. } => {
                    self.download(console, &ObjectStore::new(self.target.clone()), &needs).await
                }
            };
            match result {
                Ok((version, files)) => {
                    let signer = problems.check(args.trust.given_or_saved(console));
                    if signer == Some(None) {
                        console.screen.note(
                            "No key for signed packages is known here; if you use one, name it with --signer now or at the next upgrade",
                        );
                    }
                    return Packages::new(version, files, signer.flatten());
                }
                Err(reason) if Path::new("dist/SHA256SUMS").exists() => {
                    console.screen.warn(&escape(&format!("{reason}. The packages in dist are used instead")));
                }
                Err(reason) => {
                    problems
                        .add(format!("{reason}. If only the package is missing, name others with --from"));
                    return Packages::default();
                }
            }
        }
        Packages::load(console, args, version, machines, problems).await
    }

    /// Starts or resumes the recovery, and returns whether it is complete.
    pub(super) async fn run(&self, ssh: &Ssh) -> Result<bool, Failure> {
        Ok(ssh
            .run(&self.words.iter().map(String::as_str).collect::<Vec<_>>())
            .await?
            .get("recovery")
            .is_some())
    }

    /// Downloads the packages that the lost cluster saved. Returns their version, and the packages by
    /// architecture.
    async fn download(
        &self,
        console: &mut Console,
        destination: &impl Destination,
        needs: &Needs<'_>,
    ) -> Result<(String, BTreeMap<String, Package>), String> {
        let report = &mut |line: &str| console.screen.note(&escape(line));
        report(&format!("Looking for the cluster's package in {}", destination.location()));
        let backup =
            BackupSearch { destination, key: &self.key, report }.find(self.backup.as_deref()).await?;
        let (version, files) = saved_packages::download(destination, &backup.header, needs, report).await?;
        report(&format!("Found Temps {version}, and the recovery key proves that the cluster saved it"));
        Ok((version, files))
    }
}
