//! Converts the command-line flags that describe a backup destination into a [`BackupTarget`].

use std::path::Path;

use temps_core::model::{BackupTarget, Redacted};
use url::Url;

const DEFAULT_REGION: &str = "us-east-1";

/// The command-line flags that describe a backup destination. An empty string means that the flag was not
/// given.
#[derive(Clone, Copy)]
pub struct Location<'a> {
    /// `s3://BUCKET/PREFIX`, or a directory.
    pub to: &'a str,
    pub endpoint: &'a str,
    pub region: &'a str,
    pub access_key: &'a str,
    pub secret_key: &'a str,
}

impl<'a> Location<'a> {
    /// Fills the flags that were not given from the `stored` target. The stored secret key is used only with
    /// the stored endpoint and access key, so that no other server gets a request that is signed with it.
    #[must_use]
    pub fn or(self, stored: &'a BackupTarget, stored_to: &'a str) -> Self {
        let or = |given: &'a str, stored: &'a str| if given.is_empty() { stored } else { given };
        let to = or(self.to, stored_to);
        let BackupTarget::Bucket { endpoint, region, access_key, secret_key, .. } = stored else {
            // Keep the stored spelling, so that a trailing slash does not count as a move.
            return Self { to: if Path::new(to) == Path::new(stored_to) { stored_to } else { to }, ..self };
        };
        // Amazon's endpoint follows from the region.
        let explicit_endpoint = if *endpoint == amazon_endpoint(region) { "" } else { endpoint.as_str() };
        let filled = Self {
            to,
            endpoint: or(self.endpoint, explicit_endpoint),
            region: or(self.region, region),
            access_key: or(self.access_key, access_key),
            secret_key: self.secret_key,
        };
        let is_same_login = filled.endpoint_url() == *endpoint && filled.access_key == access_key;
        Self { secret_key: or(self.secret_key, if is_same_login { &secret_key.0 } else { "" }), ..filled }
    }

    /// # Errors
    /// Fails if the destination is a bucket, and its access keys are missing or its endpoint is invalid.
    pub fn parse(self) -> Result<BackupTarget, String> {
        let Self { to, access_key, secret_key, .. } = self;
        let Some(address) = to.strip_prefix("s3://") else {
            return Ok(BackupTarget::Directory { path: to.to_owned() });
        };
        let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
        let endpoint = self.endpoint_url();
        if !Url::parse(&endpoint).is_ok_and(|url| url.host().is_some() && url.username().is_empty()) {
            let example = "https://minio.example.com:9000";
            return Err(format!("the endpoint must be the base URL of the object store, such as {example}"));
        }
        if access_key.is_empty() || secret_key.is_empty() {
            return Err(format!("a bucket needs an access key and a secret key for {endpoint}"));
        }
        Ok(BackupTarget::Bucket {
            endpoint,
            bucket: bucket.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            region: self.region().to_owned(),
            access_key: access_key.to_owned(),
            secret_key: Redacted(secret_key.to_owned()),
        })
    }

    fn region(self) -> &'a str {
        if self.region.is_empty() { DEFAULT_REGION } else { self.region }
    }

    fn endpoint_url(self) -> String {
        match self.endpoint {
            "" => amazon_endpoint(self.region()),
            endpoint => endpoint.trim_end_matches('/').to_owned(),
        }
    }
}

fn amazon_endpoint(region: &str) -> String {
    format!("https://s3.{region}.amazonaws.com")
}

/// Returns `target` with the bucket's name removed from the end of its endpoint URL. Cloudflare R2 shows
/// endpoints in that form. Returns `None` if the endpoint does not end in the bucket's name.
///
/// The name is added to the start of the key prefix. Earlier versions of Temps stored their files under that
/// prefix, and those files must still be found.
#[must_use]
pub fn without_bucket_in_endpoint(target: &BackupTarget) -> Option<BackupTarget> {
    let mut plain = target.clone();
    let BackupTarget::Bucket { endpoint, bucket, prefix, .. } = &mut plain else { return None };
    let url = Url::parse(endpoint).ok().filter(|url| url.path().trim_matches('/') == bucket.as_str())?;
    *endpoint = url.origin().ascii_serialization();
    *prefix = format!("{bucket}/{prefix}").trim_end_matches('/').to_owned();
    Some(plain)
}

#[cfg(test)]
mod tests {
    use temps_core::model::BackupTarget;

    use super::Location;

    #[test]
    fn another_spelling_of_the_stored_directory_is_no_move() {
        for (stored_to, to, is_same) in [
            ("/mnt/nas", "/mnt/nas/", true),
            ("/mnt/nas/", "/mnt//nas", true),
            ("/mnt/nas", "/mnt/nas2", false),
        ] {
            let stored = BackupTarget::Directory { path: stored_to.to_owned() };
            let given = Location { to, endpoint: "", region: "", access_key: "", secret_key: "" };
            let target = given.or(&stored, stored_to).parse().unwrap();
            assert_eq!(target.has_same_location(&stored), is_same, "{to}");
        }
    }
}
