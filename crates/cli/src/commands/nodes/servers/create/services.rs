//! Sets up a new cluster's recovery key, certificates, public address and backups. Keeps any of these that
//! already work.

use std::path::PathBuf;

use temps_wire::client::Api;
use temps_wire::proto::{
    AddAddressRequest, AddBackupPlaceRequest, BackupPlace, ListBackupPlacesRequest, ListDomainsRequest,
    SetAcmeRequest,
};
use temps_wire::wording::acme::LETS_ENCRYPT_URL;

use super::CreateArgs;
use crate::commands::backups::recovery_key;
use crate::commands::nodes::addresses;
use crate::commands::nodes::servers::plan::NewNode;
use crate::commands::nodes::servers::ssh::Ssh;
use crate::commands::nodes::servers::{Problems, install};
use crate::commands::routing::domains;
use crate::commands::{Console, backups};
use crate::exit::Failure;
use crate::screen::escape;

const DESTINATION_NAME: &str = "offsite";
const BACKUP_INTERVAL_MS: u64 = 24 * 60 * 60 * 1000;

pub(super) struct Services {
    /// The file in which the new recovery key is saved. `None` in a recovery, because the recovered cluster
    /// already has a key.
    pub(super) key_file: Option<PathBuf>,
    destination: Option<AddBackupPlaceRequest>,
    acme: SetAcmeRequest,
    address: Option<AddAddressRequest>,
}

impl Services {
    /// Builds the service settings from the flags and from the files that they name. Reports invalid values
    /// in `problems`.
    pub(super) fn read(console: &mut Console, args: &CreateArgs, problems: &mut Problems) -> Self {
        let CreateArgs { domain, certificates, address, method, backups, .. } = args.clone();
        let root = certificates.acme_root.and_then(|path| problems.check(domains::read_pem(console, &path)));
        let destination = backups.backups.filter(|_| !backups.recover);
        let destination = destination.and_then(|to| problems.check(backups.bucket.into_request(console, to)));
        if let Some(request) = &destination {
            backups::note_bucket_in_endpoint(console, request);
        }
        if certificates.email.as_ref().is_some_and(|email| !email.contains('@')) {
            problems.add("--email must be an address such as ops@example.com");
        }
        match &destination {
            Some(bucket) if bucket.to.starts_with("s3://") && bucket.secret_key.is_empty() => {
                problems.add("a bucket needs --access-key and --secret-key-file");
            }
            Some(other) if !other.to.starts_with("s3://") && !other.to.starts_with('/') => {
                problems.add("--backups must be s3://BUCKET/PREFIX or an absolute path");
            }
            _ => {}
        }
        Self {
            key_file: domain.map(|domain| {
                backups.key_file.unwrap_or_else(|| recovery_key::default_file(&console.settings, &domain))
            }),
            destination: destination.map(|location| AddBackupPlaceRequest {
                name: DESTINATION_NAME.to_owned(),
                every_ms: BACKUP_INTERVAL_MS,
                ..location
            }),
            acme: SetAcmeRequest {
                directory: certificates.acme_directory.unwrap_or_else(|| LETS_ENCRYPT_URL.to_owned()),
                email: certificates.email.unwrap_or_default(),
                terms_agreed: certificates.agree_to_terms,
                root: root.unwrap_or_default(),
                ..SetAcmeRequest::default()
            },
            address: address.and_then(|address| problems.check(method.into_request(console, address))),
        }
    }

    /// Reports a problem if the key file exists. The key may belong to a lost cluster, and the user may have
    /// meant to recover that cluster rather than create an empty one.
    pub(super) fn check_key_is_new(&self, problems: &mut Problems) {
        if let Some(path) = self.key_file.as_ref().filter(|path| path.exists()) {
            problems.add(format!(
                "{} exists, and may be the key of an earlier cluster; bring that cluster back with --recover, or give the new one its own --key-file and --backups",
                path.display()
            ));
        }
    }

    pub(super) fn ask_about_terms(&mut self, console: &mut Console) -> Result<(), Failure> {
        if !self.acme.terms_agreed && console.screen.options.is_tty.stdin {
            let question = format!(
                "Order certificates from {}, and agree to its terms of service? [y/N]",
                escape(self.issuer())
            );
            self.acme.terms_agreed =
                matches!(console.screen.prompt(&question)?.to_lowercase().as_str(), "y" | "yes");
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let steps = [
            self.key_file
                .as_ref()
                .filter(|path| !path.exists())
                .map(|path| format!("save the recovery key in {}", path.display())),
            self.acme.terms_agreed.then(|| format!("order certificates from {}", self.issuer())),
            self.address.as_ref().map(|request| format!("add the public address {}", request.address)),
            self.destination.as_ref().map(|request| format!("back up everything to {}", request.to)),
        ];
        steps.into_iter().flatten().collect()
    }

    /// Tests the backup destination before the cluster is created. If the test fails, the machines belong to
    /// no cluster yet, so the user can still run the command with `--recover` on them.
    pub(super) async fn check_destination(&self, ssh: &Ssh) -> Result<(), Failure> {
        let Some(AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. }) =
            &self.destination
        else {
            return Ok(());
        };
        ssh.run(&["check_destination", secret_key, to, endpoint, region, access_key]).await.map(drop)
    }

    pub(super) async fn set_up(&self, console: &mut Console, nodes: &[NewNode]) -> Result<(), Failure> {
        let client = console.client()?;
        if let Some(path) = &self.key_file {
            recovery_key::create_if_missing(console, path).await?;
        }
        if self.acme.terms_agreed {
            match client.send(&ListDomainsRequest::default(), Api::list_domains).await?.acme {
                Some(_) => {
                    console.screen.note("Certificates are set up already; `temps cluster acme` changes that")
                }
                None => {
                    console.screen.note(&format!("Setting up certificates from {}", escape(self.issuer())));
                    client.send(&self.acme, Api::set_acme).await?;
                }
            }
        }
        if let Some(request) = &self.address {
            add_address(console, request, nodes).await?;
        }
        self.add_destination(console, &nodes[0].machine.ssh).await
    }

    async fn add_destination(&self, console: &mut Console, ssh: &Ssh) -> Result<(), Failure> {
        let Some(request) = &self.destination else { return Ok(()) };
        let client = console.client()?;
        let places = client.send(&ListBackupPlacesRequest {}, Api::list_backup_places).await?.places;
        let is_same =
            |place: &BackupPlace| place.to.trim_end_matches('/') == request.to.trim_end_matches('/');
        let would_be_replaced =
            |place: &BackupPlace| place.name == request.name && place.last.is_some() && !is_same(place);
        if let Some(place) = places.iter().find(|place| place.is_default || would_be_replaced(place)) {
            console
                .screen
                .note(&format!("Backups already go to {}; `temps backups` changes that", escape(&place.to)));
            return Ok(());
        }
        if !places.iter().any(is_same) {
            self.check_destination(ssh).await?;
        }
        console.screen.note(&format!("Saving the first backup to {}", escape(&request.to)));
        client.send(request, Api::add_backup_place).await?;
        Ok(())
    }

    fn issuer(&self) -> &str {
        if self.acme.directory == LETS_ENCRYPT_URL { "Let's Encrypt" } else { &self.acme.directory }
    }
}

async fn add_address(
    console: &mut Console,
    request: &AddAddressRequest,
    nodes: &[NewNode],
) -> Result<(), Failure> {
    let client = console.client()?;
    let existing = addresses::fetch_addresses(&client).await?;
    if !existing.iter().any(|address| address.address == request.address && address.problem.is_empty()) {
        console.screen.note(&format!("Adding the public address {}", escape(&request.address)));
        if install::needs_address_helper(&request.method, &request.provider) {
            install::start_address_helpers(nodes).await?;
        }
        client.send(request, Api::add_address).await?;
    }
    addresses::check_works(&addresses::wait_until_settled(&client, &request.address).await?)
}
