//! Checks that a new cluster's backup destination has no backups yet. If it has some, the operator probably
//! needs `temps recover` instead.

use std::path::Path;

use anyhow::{Result, anyhow, bail};
use temps_bucket::{ObjectStore, backup_names};

// The bucket's secret key is read from standard input.
#[derive(Debug, clap::Args)]
pub(crate) struct Location {
    to: String,
    s3_endpoint: String,
    region: String,
    access_key: String,
}

pub(crate) fn check(Location { to, s3_endpoint: endpoint, region, access_key }: Location) -> Result<()> {
    let secret_key = std::io::read_to_string(std::io::stdin())?;
    if to.starts_with('/') && !Path::new(&to).exists() {
        return Ok(());
    }
    let location = temps_bucket::Location {
        to: &to,
        endpoint: &endpoint,
        region: &region,
        access_key: &access_key,
        secret_key: &secret_key,
    };
    let store = ObjectStore::new(location.parse().map_err(anyhow::Error::msg)?);
    let names = tokio::runtime::Runtime::new()?.block_on(backup_names::list(&store)).map_err(|error| {
        anyhow!("cannot list {}: {error}; check --backups, --s3-endpoint, --region, --access-key and --secret-key-file", store.target())
    })?;
    if let Some(name) = names.last() {
        bail!(
            "{} has the backups of a cluster, such as {name}; bring that one back with --recover, or give the new one its own prefix",
            store.target()
        );
    }
    Ok(())
}
