//! Derives a repository's git and API addresses from the URL that the user connected.

use temps_core::model::Forge;
use url::Url;

pub(super) struct Address {
    pub(super) clone_url: Url,
    /// The path that the forge runs below, such as `/gitea`. Empty if there is none, or if it is unknown.
    pub(super) server_path: String,
    /// Base URL of the API, such as `https://api.github.com`.
    pub(super) api: String,
    /// The repository in the API, such as `https://api.github.com/repos/ann/shop`.
    pub(super) repository: String,
}

impl Address {
    /// Returns `None` if a URL is invalid. `api` overrides the forge's usual API address.
    pub(super) fn new(forge: Forge, url: &str, api: Option<&str>) -> Option<Self> {
        let mut clone_url = Url::parse(url).ok()?;
        let full_path = clone_url.path().trim_end_matches('/');
        let full_path = full_path.strip_suffix(".git").unwrap_or(full_path).to_owned();
        // A server can be below a path. GitLab has nested groups, so only its API address shows where that
        // path ends. A plain git server has any layout. Elsewhere, a repository is the last two segments.
        let prefix = match (forge, api) {
            (Forge::Gitlab, Some(api)) => {
                let api = Url::parse(api).ok()?;
                let prefix = api.path().strip_suffix("/api/v4").unwrap_or_default();
                if full_path.starts_with(&format!("{prefix}/")) { prefix.to_owned() } else { String::new() }
            }
            (Forge::Gitlab, None) | (Forge::Git, _) => String::new(),
            (_, _) => full_path.rsplitn(3, '/').nth(2).unwrap_or_default().to_owned(),
        };
        let path = full_path.get(prefix.len()..)?.trim_start_matches('/');
        let server = format!("{}{prefix}", clone_url.origin().ascii_serialization());
        let api = match (api, forge, clone_url.host_str()?) {
            (Some(api), _, _) => api.to_owned(),
            (None, Forge::Github, host) if host == "github.com" || host.ends_with(".ghe.com") => {
                format!("https://api.{host}")
            }
            (None, Forge::Github, _) => format!("{server}/api/v3"),
            (None, Forge::Gitlab, _) => format!("{server}/api/v4"),
            (None, Forge::Forgejo, _) => format!("{server}/api/v1"),
            (None, Forge::Bitbucket, "bitbucket.org") => "https://api.bitbucket.org/2.0".to_owned(),
            (None, Forge::Bitbucket | Forge::Git, _) => format!("{server}/2.0"),
        };
        let repository = match forge {
            Forge::Gitlab => format!("{api}/projects/{}", path.replace('/', "%2F")),
            Forge::Bitbucket => format!("{api}/repositories/{path}"),
            Forge::Github | Forge::Forgejo | Forge::Git => format!("{api}/repos/{path}"),
        };
        if forge == Forge::Gitlab {
            // GitLab serves git only below this name.
            clone_url.set_path(&format!("{full_path}.git"));
        }
        Some(Self { clone_url, server_path: prefix, api, repository })
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::Forge::{Bitbucket, Forgejo, Git, Github, Gitlab};

    use super::Address;

    #[test]
    fn finds_the_path_that_the_forge_runs_below() {
        let gitlab_api = Some("https://a.test/x/api/v4");
        for (forge, api, expected) in
            [(Forgejo, None, "/x/y"), (Gitlab, gitlab_api, "/x"), (Gitlab, None, ""), (Git, None, "")]
        {
            let address = Address::new(forge, "https://a.test/x/y/ann/shop", api).unwrap();
            assert_eq!(address.server_path, expected, "{forge:?}");
        }
    }

    #[test]
    fn derives_git_and_api_addresses() {
        for (forge, url, api, expected) in [
            (Github, "github.com/ann/shop.git", None, "api.github.com/repos/ann/shop"),
            (Github, "acme.ghe.com/ann/shop", None, "api.acme.ghe.com/repos/ann/shop"),
            (Github, "a.test:8443/ann/shop", None, "a.test:8443/api/v3/repos/ann/shop"),
            (Github, "a.test/ann/shop", Some("https://api.a.test"), "api.a.test/repos/ann/shop"),
            (Forgejo, "a.test/x/gitea/ann/shop", None, "a.test/x/gitea/api/v1/repos/ann/shop"),
            (Bitbucket, "bitbucket.org/ann/shop", None, "api.bitbucket.org/2.0/repositories/ann/shop"),
            (Gitlab, "gitlab.com/a/b/shop", None, "gitlab.com/api/v4/projects/a%2Fb%2Fshop"),
            (
                Gitlab,
                "a.test/gl/b/shop",
                Some("https://a.test/gl/api/v4"),
                "a.test/gl/api/v4/projects/b%2Fshop",
            ),
        ] {
            let address = Address::new(forge, &format!("https://{url}"), api).unwrap();
            assert_eq!(address.repository, format!("https://{expected}"));
            let suffix = if forge == Gitlab { ".git" } else { "" };
            assert_eq!(address.clone_url.as_str(), format!("https://{url}{suffix}"));
        }
    }
}
