//! Maps the addresses in `.gitmodules` and `.lfsconfig` to the HTTP addresses that a node fetches from.

use url::Url;

/// Resolves `address`, which the repository at `parent` names. `server` is any address on the connected
/// repository's server, whose web pages are below `server_path`. The result has no credentials, and is either on
/// that server or uses HTTPS. Returns `None` for a local path or any other address that cannot be fetched.
pub(super) fn resolve(address: &str, parent: &Url, server: &Url, server_path: &str) -> Option<Url> {
    let mut url = if address.starts_with("./") || address.starts_with("../") {
        // Git treats the parent's address as a directory.
        Url::parse(&format!("{}/", base(parent))).ok()?.join(address).ok()?
    } else if address.contains("://") {
        Url::parse(address).ok()?
    } else {
        let (host, path) = address.split_once(':').filter(|(_, path)| !path.starts_with(':'))?;
        Url::parse(&format!("ssh://{host}/{}", path.trim_start_matches('/'))).ok()?
    };
    let prefix = match url.scheme() {
        "http" | "https" => "",
        // Convert an SSH or Git URL to an HTTP(S) URL. Drop the port, because the web server uses a different
        // one. Prepend the web server's base path (`server_path`), because these URLs omit it.
        "ssh" | "git+ssh" | "git" => {
            url.set_port(None).ok()?;
            server_path
        }
        _ => return None,
    };
    if url.query().is_some() || url.fragment().is_some() {
        return None;
    }
    let (host, port) = (url.host_str()?, url.port());
    let is_on_server =
        server.host_str()?.eq_ignore_ascii_case(host) && (port.is_none() || port == server.port());
    let mut resolved = if is_on_server {
        server.clone()
    } else {
        let mut other = Url::parse(&format!("https://{host}")).ok()?;
        other.set_port(port).ok()?;
        other
    };
    resolved.set_path(&format!("{}{}", if is_on_server { prefix } else { "" }, url.path()));
    Some(resolved)
}

/// Returns the address without a trailing slash.
pub(super) fn base(url: &Url) -> &str {
    url.as_str().trim_end_matches('/')
}

/// Returns the address without `.git`, which is optional on most servers.
pub(super) fn without_suffix(url: &Url) -> &str {
    base(url).strip_suffix(".git").unwrap_or(base(url))
}

#[cfg(test)]
mod tests {
    use url::Url;

    use super::resolve;

    #[test]
    fn adds_the_path_of_the_forge_to_its_ssh_addresses() {
        let server = Url::parse("https://git.example/gitea/ann/shop").unwrap();
        let library = "https://git.example/gitea/ann/lib.git";
        for (address, expected) in [
            ("git@git.example:ann/lib.git", library),
            ("ssh://git@git.example:2222/ann/lib.git", library),
            ("../lib.git", library),
            (library, library),
            ("git@other.example:bob/lib.git", "https://other.example/bob/lib.git"),
        ] {
            assert_eq!(resolve(address, &server, &server, "/gitea").unwrap().as_str(), expected, "{address}");
        }
    }

    #[test]
    fn maps_addresses_to_the_server_or_to_https() {
        let server = Url::parse("http://git.example:3000/ann/shop.git").unwrap();
        let library = Some("http://git.example:3000/ann/lib.git");
        for (address, expected) in [
            ("../lib.git", library),
            ("./lib", Some("http://git.example:3000/ann/shop.git/lib")),
            ("../../../../evil.example/x", Some("http://git.example:3000/evil.example/x")),
            ("git@git.example:ann/lib.git", library),
            ("GIT.example:/ann/lib.git", library),
            ("ssh://git@git.example:2222/ann/lib.git", library),
            ("https://ann:secret@git.example/ann/lib.git", library),
            ("http://git.example:3000/ann/lib.git", library),
            ("http://git.example:9000/ann/lib", Some("https://git.example:9000/ann/lib")),
            ("git@other.example:bob/lib.git", Some("https://other.example/bob/lib.git")),
            ("git://other.example/lib", Some("https://other.example/lib")),
            ("http://git.example@other.example/lib", Some("https://other.example/lib")),
            ("https://git.example.other.example/lib", Some("https://git.example.other.example/lib")),
            ("../../api/v1/user?x=", None),
            ("/srv/git/lib", None),
            ("file:///srv/git/lib", None),
            ("ext::sh -c true", None),
            ("--upload-pack=true", None),
            ("", None),
        ] {
            assert_eq!(
                resolve(address, &server, &server, "").as_ref().map(Url::as_str),
                expected,
                "{address}"
            );
        }
        let parent = Url::parse("https://other.example/bob/lib").unwrap();
        assert_eq!(
            resolve("../inner", &parent, &server, "").unwrap().as_str(),
            "https://other.example/bob/inner"
        );
    }
}
