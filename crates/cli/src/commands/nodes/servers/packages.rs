//! Finds and verifies the Debian packages that `scripts/package` has built, in a directory or at a URL.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use semver::Version;
use sha2::{Digest, Sha256};
use temps_core::version::LogFormat;
use temps_project::text_file;
use tokio::process::Command;

use super::Problems;
use super::machine::Machine;
use super::signer::{Signer, SignerArgs, Trust};
use crate::commands::Console;
use crate::exit::Failure;
use crate::settings::Settings;

const CHECKSUMS: &str = "SHA256SUMS";
/// The exit code of curl for an HTTP status of 400 or above. It is taken to mean that the file is missing,
/// because a bucket may return either 403 or 404 for a missing file.
const CURL_HTTP_ERROR: i32 = 22;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct PackageArgs {
    /// Directory or URL with the packages and their SHA256SUMS [default: dist] [env: TEMPS_PACKAGES]
    #[arg(long, value_name = "DIRECTORY|URL")]
    from: Option<String>,
    #[command(flatten)]
    pub(super) trust: SignerArgs,
}

/// The verified packages of one version, by architecture.
#[derive(Default)]
pub(super) struct Packages {
    pub(super) version: String,
    files: BTreeMap<String, Package>,
    signer: Option<Signer>,
}

pub(super) struct Package {
    pub(super) checksum: String,
    pub(super) bytes: Vec<u8>,
}

/// A line of `SHA256SUMS` that names a Debian package.
struct Entry<'a> {
    checksum: &'a str,
    file: &'a str,
    version: Version,
    architecture: &'a str,
}

struct Source(String);

struct ReadError {
    failure: Failure,
    is_missing: bool,
}

impl PackageArgs {
    /// Returns whether the user has set the packages' location with `--from` or `TEMPS_PACKAGES`.
    pub(super) fn is_named(&self, console: &Console) -> bool {
        self.location(console).is_some()
    }

    fn location(&self, console: &Console) -> Option<String> {
        self.from.clone().or_else(|| console.settings.env_vars.get("TEMPS_PACKAGES"))
    }
}

impl Packages {
    /// Wraps packages whose origin the caller has already verified. `signer` is the key that must sign future
    /// packages.
    pub(super) fn new(version: String, files: BTreeMap<String, Package>, signer: Option<Signer>) -> Self {
        Self { version, files, signer }
    }

    /// Loads one package of `version` for each architecture among `machines`. If `version` is `None`, uses
    /// the newest version available.
    pub(super) async fn load(
        console: &mut Console,
        args: &PackageArgs,
        version: Option<&str>,
        machines: &[&Machine],
        problems: &mut Problems,
    ) -> Self {
        let location = args.location(console);
        let source = Source(location.as_deref().unwrap_or("dist").trim_end_matches('/').to_owned());
        let Some((list, signer)) = problems.check(source.read_checksums(console, args, machines).await)
        else {
            return Self::default();
        };
        let entries = parse_entries(&list);
        let Some(newest) = entries.iter().map(|entry| &entry.version).max() else {
            problems
                .add(format!("{}/{CHECKSUMS} lists no Debian package of Temps; correct --from", source.0));
            return Self::default();
        };
        let mut packages = Self {
            version: version.map_or_else(|| newest.to_string(), str::to_owned),
            signer,
            ..Self::default()
        };
        if !LogFormat::of_program(&packages.version).can_run() {
            problems.add(format!(
                "this client installs Temps 0.17 or newer, not {}; name newer packages with --from",
                packages.version
            ));
        }
        // Skip machines without dpkg, which report no architecture. Other checks reject them.
        for architecture in
            machines.iter().map(|machine| &machine.system.architecture).filter(|name| !name.is_empty())
        {
            match entries.iter().find(|entry| {
                entry.architecture == architecture && entry.version.to_string() == packages.version
            }) {
                Some(_) if packages.files.contains_key(architecture) => {}
                Some(entry) => {
                    let package = problems.check(source.read_package(entry).await);
                    packages.files.extend(package.map(|package| (architecture.clone(), package)));
                }
                None => problems.add(format!(
                    "{} has no package of {}{} for {architecture}; {}",
                    source.0,
                    packages.version,
                    if version.is_some() { ", which the cluster runs," } else { "" },
                    advice_for(architecture)
                )),
            }
        }
        packages
    }

    pub(super) fn get(&self, machine: &Machine) -> Result<&Package, Failure> {
        self.files
            .get(&machine.system.architecture)
            .ok_or_else(|| machine.ssh.failure("there is no package for it"))
    }

    /// Saves the signing key on the machine, so that its future packages must be signed with the same key.
    pub(super) async fn save_signer_on(&self, machine: &Machine) -> Result<(), Failure> {
        // If these packages are unsigned, save the signing key that the cluster already trusts.
        match self.signer.as_ref().or(machine.temps.signer.as_ref()) {
            Some(signer) => signer.save_on(machine).await,
            None => Ok(()),
        }
    }

    pub(super) fn save_signer(&self, settings: &Settings) -> Result<(), Failure> {
        self.signer.as_ref().map_or(Ok(()), |signer| signer.save(settings))
    }

    pub(super) async fn upload(&self, machine: &Machine) -> Result<(), Failure> {
        let package = self.get(machine)?;
        if machine.temps.uploaded != package.checksum {
            machine.ssh.report(&format!(
                "uploading the package ({})",
                temps_core::text::bytes(package.bytes.len() as u64)
            ));
            machine.ssh.run_with_input(&["receive_package", &package.checksum], &package.bytes).await?;
        }
        Ok(())
    }
}

impl Source {
    /// Returns the verified content of `SHA256SUMS`, and the key that signed it.
    async fn read_checksums(
        &self,
        console: &mut Console,
        args: &PackageArgs,
        machines: &[&Machine],
    ) -> Result<(String, Option<Signer>), Failure> {
        let advice = "name the directory or URL of the packages with --from";
        let list = self.read(CHECKSUMS).await.map_err(|error| error.failure.help(advice))?;
        let signature = match self.read("SHA256SUMS.sig").await {
            Ok(signature) => Some(signature),
            Err(ReadError { is_missing: true, .. }) => None,
            Err(ReadError { failure, .. }) => return Err(failure),
        };
        let proof = Trust::read(console, &args.trust, machines)?.verify(&list, signature.as_deref()).await?;
        if !proof.shows_origin() && self.0.starts_with("http://") {
            return Err(Failure::other(
                "anybody on the way can replace packages from an http:// URL; use https://, or add --signer",
            ));
        }
        console.screen.note(&proof.describe());
        let list = text_file::decode(list)
            .map_err(|error| Failure::other(format!("cannot read {}/{CHECKSUMS}: {error}", self.0)))?;
        Ok((list, proof.into_signer()))
    }

    async fn read_package(&self, entry: &Entry<'_>) -> Result<Package, Failure> {
        let bytes = self.read(entry.file).await.map_err(|error| error.failure)?;
        let checksum = hex::encode(Sha256::digest(&bytes));
        if !checksum.eq_ignore_ascii_case(entry.checksum) {
            let file = format!("{}/{}", self.0, entry.file);
            return Err(Failure::other(format!(
                "{file} is damaged: its checksum is not that in {CHECKSUMS}; get it again"
            )));
        }
        Ok(Package { checksum, bytes })
    }

    async fn read(&self, name: &str) -> Result<Vec<u8>, ReadError> {
        let location = format!("{}/{name}", self.0);
        let to_error = |reason: &str, is_missing| ReadError {
            failure: Failure::other(format!("cannot read {location}: {}", reason.trim())),
            is_missing,
        };
        if !["http://", "https://"].iter().any(|scheme| location.starts_with(scheme)) {
            return tokio::fs::read(&location)
                .await
                .map_err(|error| to_error(&error.to_string(), error.kind() == ErrorKind::NotFound));
        }
        // Download with curl, because it uses this computer's proxy settings and trusted CA certificates.
        let mut curl = Command::new("curl");
        curl.args([
            "--fail",
            "--silent",
            "--show-error",
            "--globoff",
            "--location",
            "--proto-redir",
            "=https",
        ]);
        curl.args(["--connect-timeout", "20", "--speed-time", "60", "--max-filesize", "1G", &location]);
        let output = curl
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| to_error(&format!("cannot run curl: {error}"), false))?;
        if output.status.success() {
            Ok(output.stdout)
        } else {
            Err(to_error(
                &String::from_utf8_lossy(&output.stderr),
                output.status.code() == Some(CURL_HTTP_ERROR),
            ))
        }
    }
}

/// Returns the advice to print when there is no package for `architecture`.
fn advice_for(architecture: &str) -> String {
    if ["amd64", "arm64"].contains(&architecture) {
        format!("build it with `scripts/package --arch {architecture}`, or name other packages with --from")
    } else {
        "Temps runs on amd64 and arm64".to_owned()
    }
}

fn parse_entries(list: &str) -> Vec<Entry<'_>> {
    let entries = list.split(['\r', '\n']).filter_map(|line| {
        let (checksum, file) = line.trim().split_once(char::is_whitespace)?;
        let file = file.trim_start().trim_start_matches('*').trim_start_matches("./");
        let (version, architecture) = file.strip_prefix("temps_")?.strip_suffix(".deb")?.split_once('_')?;
        Some(Entry { checksum, file, version: version.parse().ok()?, architecture })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::parse_entries;

    #[test]
    fn newest_package_is_found_in_any_list_of_checksums() {
        let list = "a  temps_0.9.0_amd64.deb\r\nb *temps_0.10.0_arm64.deb\r\nc  ./temps_0.10.0-rc.1_amd64.deb\n\nd  install.sh";
        let mut entries = parse_entries(list);
        entries.sort_by_key(|entry| entry.version.clone());
        let found: Vec<_> = entries.iter().map(|entry| (entry.checksum, entry.architecture)).collect();
        assert_eq!(found, [("a", "amd64"), ("c", "amd64"), ("b", "arm64")]);
    }
}
