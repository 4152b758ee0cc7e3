//! Decides which key must have signed the packages, verifies their signature, and saves the key.
//!
//! The signing key is trusted on first use. It is then stored on the machines, so that the same key is
//! required whichever computer an admin uses. The admin's computer also stores the key in `signers.toml`, as
//! a fallback for when none of the machines has a key.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;
use tokio::process::Command;

use super::known_machines::load_contexts;
use super::machine::Machine;
use crate::commands::Console;
use crate::commands::routing::domains;
use crate::exit::Failure;
use crate::settings::{Settings, write_private_file};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct SignerArgs {
    /// The public SSH key that must have signed SHA256SUMS, given as text or as a file. It replaces the key
    /// saved from earlier installations
    #[arg(long, value_name = "KEY")]
    signer: Option<String>,
    /// Accept unsigned packages even if earlier packages were signed
    #[arg(long, conflicts_with = "signer")]
    allow_unsigned: bool,
}

/// A public SSH key, such as `ssh-ed25519 AAAA...`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Signer(String);

/// The rules for accepting a package signature, from the flags and the previously saved keys.
pub(super) struct Trust {
    /// The key passed with `--signer`, or the content of the file that the flag names.
    given: Option<String>,
    /// The previously saved keys. There is more than one only if the machines disagree, for example after an
    /// interrupted key change.
    known: BTreeSet<Signer>,
    allows_unsigned: bool,
}

/// The result of verifying the packages' signature.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Proof {
    GivenKey(Signer),
    KnownKey(Signer),
    /// Signed with a previously unknown key. The key came with the packages, so it does not prove their
    /// origin.
    NewKey(Signer),
    Unsigned,
}

impl SignerArgs {
    /// Returns the key from `--signer`. Without that flag, returns the key saved on this computer.
    pub(super) fn given_or_saved(&self, console: &mut Console) -> Result<Option<Signer>, Failure> {
        match self.read_key(console)? {
            Some((_, signer)) => Ok(Some(signer)),
            None => Signer::load(&console.settings),
        }
    }

    /// Reads the value of `--signer`, which is either a public key or the path of a key file. Returns the raw
    /// text and the parsed key.
    fn read_key(&self, console: &mut Console) -> Result<Option<(String, Signer)>, Failure> {
        let text = match &self.signer {
            Some(key) if key.contains(" AAAA") => key.clone(),
            Some(file) => domains::read_pem(console, Path::new(file))?,
            None => return Ok(None),
        };
        let signer = Signer::in_text(&text).ok_or_else(|| {
            Failure::usage("--signer is not a public SSH key")
                .help("give the file that ends in .pub, or its content")
        })?;
        Ok(Some((text, signer)))
    }
}

impl Trust {
    pub(super) fn read(
        console: &mut Console,
        args: &SignerArgs,
        machines: &[&Machine],
    ) -> Result<Self, Failure> {
        let given = args.read_key(console)?.map(|(text, _)| text);
        // Prefer the keys on the machines over the key saved on this computer, because another admin may have
        // changed the key.
        let mut known: BTreeSet<_> =
            machines.iter().filter_map(|machine| machine.temps.signer.clone()).collect();
        if known.is_empty() {
            known.extend(Signer::load(&console.settings)?);
        }
        Ok(Self { given, known, allows_unsigned: args.allow_unsigned })
    }

    /// Verifies the signature of the checksum list. If there is no signature, checks that unsigned packages
    /// are allowed.
    pub(super) async fn verify(&self, list: &[u8], signature: Option<&[u8]>) -> Result<Proof, Failure> {
        let Some(signature) = signature else { return self.accept_unsigned() };
        let damaged = || {
            Failure::other(
                "SHA256SUMS does not match SHA256SUMS.sig; get the packages again, or sign your own with scripts/sign",
            )
        };
        let signer = Signer::of_signature(signature).ok_or_else(damaged)?;
        if let Some(key) = &self.given {
            if !is_signed_by(list, signature, key.trim()).await? {
                return Err(Failure::other(
                    "SHA256SUMS is not signed with the expected key; check --signer, and get the packages again",
                ));
            }
            return Ok(Proof::GivenKey(signer));
        }
        if let Some(other) = self.known.iter().find(|known| **known != signer) {
            let (new, old) = (signer.fingerprint(), other.fingerprint());
            return Err(Failure::other(format!("the packages name the signing key {new}, but earlier ones were signed with {old}"))
                .help("if their publisher has changed the key, get it from the publisher, and pass it with --signer"));
        }
        if !is_signed_by(list, signature, &signer.0).await? {
            return Err(damaged());
        }
        Ok(if self.known.is_empty() { Proof::NewKey(signer) } else { Proof::KnownKey(signer) })
    }

    fn accept_unsigned(&self) -> Result<Proof, Failure> {
        if self.given.is_some() {
            return Err(Failure::other("the packages have no SHA256SUMS.sig, which --signer requires"));
        }
        match self.known.first() {
            Some(known) if !self.allows_unsigned => Err(Failure::other(format!(
                "the packages are not signed, but earlier ones were signed with the key {}",
                known.fingerprint()
            ))
            .help("check --from, or add --allow-unsigned if you have built them yourself")),
            Some(_) | None => Ok(Proof::Unsigned),
        }
    }
}

impl Proof {
    /// Returns whether the packages were signed with an already trusted key, which rules out tampering in
    /// transit.
    pub(super) fn shows_origin(&self) -> bool {
        matches!(self, Self::GivenKey(_) | Self::KnownKey(_))
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::GivenKey(key) => {
                format!("The packages are signed with the key from --signer ({}).", key.fingerprint())
            }
            Self::KnownKey(key) => {
                format!("The packages are signed with the same key as earlier ones ({}).", key.fingerprint())
            }
            Self::NewKey(key) => format!(
                "The packages are signed with a new key ({}), which does not prove who made them. Later packages must have the same key.",
                key.fingerprint()
            ),
            Self::Unsigned => "The packages are not signed, so nothing proves who made them.".to_owned(),
        }
    }

    pub(super) fn into_signer(self) -> Option<Signer> {
        match self {
            Self::GivenKey(key) | Self::KnownKey(key) | Self::NewKey(key) => Some(key),
            Self::Unsigned => None,
        }
    }
}

impl Signer {
    pub(super) fn new(key: &str) -> Self {
        Self(key.to_owned())
    }

    pub(super) async fn save_on(&self, machine: &Machine) -> Result<(), Failure> {
        machine.ssh.run(&["save_signer", &self.0]).await.map(drop)
    }

    /// Finds the key in a line such as `ssh-ed25519 AAAA... comment`.
    fn in_text(text: &str) -> Option<Self> {
        let words: Vec<_> = text.split_whitespace().collect();
        let is_key = |pair: &&[&str]| {
            ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| pair[0].starts_with(kind))
                && pair[1].starts_with("AAAA")
        };
        words.windows(2).find(is_key).map(|pair| Self(pair.join(" ")))
    }

    /// Returns the key that this computer has saved for the current CLI context (the selected cluster).
    fn load(settings: &Settings) -> Result<Option<Self>, Failure> {
        let mut saved: BTreeMap<String, String> = load_contexts(&path(settings))?;
        Ok(saved.remove(&settings.context().value).map(Self))
    }

    /// Saves the key on this computer, for the current CLI context (the selected cluster).
    pub(super) fn save(&self, settings: &Settings) -> Result<(), Failure> {
        let mut saved: BTreeMap<String, String> = load_contexts(&path(settings))?;
        saved.insert(settings.context().value, self.0.clone());
        write_private_file(&path(settings), &toml::to_string(&saved).map_err(Failure::other)?)
    }

    /// Extracts the public key from a signature. OpenSSH's `PROTOCOL.sshsig` describes the format.
    fn of_signature(signature: &[u8]) -> Option<Self> {
        let lines = std::str::from_utf8(signature).ok()?.lines().map(str::trim);
        let bytes = STANDARD.decode(lines.filter(|line| !line.starts_with('-')).collect::<String>()).ok()?;
        let key = first_field(bytes.strip_prefix(b"SSHSIG\0\0\0\x01")?)?;
        let kind = first_field(key).filter(|kind| kind.iter().all(u8::is_ascii_graphic))?;
        Some(Self(format!("{} {}", std::str::from_utf8(kind).ok()?, STANDARD.encode(key))))
    }

    /// Returns the fingerprint as `ssh-keygen -l` prints it.
    fn fingerprint(&self) -> String {
        let key = self.0.split(' ').nth(1).and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
        format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(key)))
    }
}

/// Reads a length-prefixed string in the SSH wire format.
fn first_field(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

fn path(settings: &Settings) -> PathBuf {
    settings.paths.config.with_file_name("signers.toml")
}

async fn is_signed_by(list: &[u8], signature: &[u8], key: &str) -> Result<bool, Failure> {
    let to_file = |bytes: &[u8]| {
        NamedTempFile::new().and_then(|mut file| file.write_all(bytes).map(|()| file.into_temp_path()))
    };
    let (list, signature, signers) =
        (to_file(list)?, to_file(signature)?, to_file(format!("temps {key}\n").as_bytes())?);
    let mut command = Command::new("ssh-keygen");
    command
        .args(["-Y", "verify", "-I", "temps", "-n", "temps-release", "-f"])
        .arg(&signers)
        .arg("-s")
        .arg(&signature);
    let status =
        command.stdin(std::fs::File::open(&list)?).stdout(Stdio::null()).stderr(Stdio::null()).status().await;
    Ok(status.map_err(|error| Failure::other(format!("cannot run ssh-keygen: {error}")))?.success())
}

#[cfg(test)]
mod tests;
