//! URLs in HTML. A false match costs one lookup, so this is no parser.

use percent_encoding::percent_decode_str;
use temps_core::assets::name::{self, Kind};

/// A resolved URL.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Link {
    /// Percent-decoded, without the query.
    pub(super) path: String,
    /// It is on the application's host.
    pub(super) is_own: bool,
}

/// The scripts, styles and fonts that a page names, in attributes, import maps or inline scripts.
pub(super) fn assets(html: &str) -> impl Iterator<Item = &str> {
    let words = html.split(|c: char| c.is_whitespace() || "\"'`<>()\\,=?#".contains(c));
    words.filter(|word| word.contains(['/', '-', '.']) && name::kind(word) == Some(Kind::Code))
}

/// The targets of `<a href>` that are no assets.
pub(super) fn pages(html: &str) -> impl Iterator<Item = &str> {
    let tags = html.split("<a ").skip(1).filter_map(|rest| rest.split('>').next());
    let values = tags.filter_map(|tag| {
        tag.split_once("href=")?.1.trim_start_matches(['"', '\'']).split(['"', '\'', ' ']).next()
    });
    values.filter(|value| name::kind(value).is_none())
}

/// Resolves a URL against the path of its page. `None` for other schemes than HTTP.
pub(super) fn resolve(url: &str, page: &str, host: &str) -> Option<Link> {
    let url = url.split(['?', '#']).next().filter(|url| !url.is_empty())?;
    let absolute = ["https://", "http://", "//"].iter().find_map(|scheme| url.strip_prefix(scheme));
    let (is_own, path) = match absolute {
        Some(rest) => {
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            (authority.split(':').next() == Some(host), format!("/{path}"))
        }
        None if url.starts_with('/') => (true, url.to_owned()),
        None if url.contains(':') => return None,
        None => (true, format!("{}/{url}", page.rsplit_once('/').map_or("", |(directory, _)| directory))),
    };
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    let path = percent_decode_str(&format!("/{}", segments.join("/"))).decode_utf8().ok()?.into_owned();
    Some(Link { path, is_own })
}

#[cfg(test)]
mod tests {
    use super::{assets, pages, resolve};

    #[test]
    fn assets_are_found_however_a_page_names_them() {
        let html = r#"<link rel=stylesheet href=/a.css><script src='b.js?v=1'></script><img src="/c.png">
            <script>import("../d%20e.js"); self.push("\"https://cdn.test/f.js\"", "//shop.test:8080/g.js")</script>
            <a class="x" href="/login?next=1">in</a> <a href='mailto:a@b.test'>mail</a>"#;
        let resolved = |urls: Vec<&str>| -> Vec<_> {
            let links = urls.into_iter().filter_map(|url| resolve(url, "/docs/start", "shop.test"));
            links.map(|link| format!("{}{}", if link.is_own { "" } else { "other:" }, link.path)).collect()
        };
        assert_eq!(
            resolved(assets(html).collect()),
            ["/a.css", "/docs/b.js", "/d e.js", "other:/f.js", "/g.js"]
        );
        assert_eq!(resolved(pages(html).collect()), ["/login"]);
    }
}
