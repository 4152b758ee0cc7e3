//! The nginx configuration of static sites: cache headers, 404 responses and client-side routes.

use super::PORT;

/// The document root.
pub(super) const ROOT: &str = "/usr/share/nginx/html";
/// Extensions of scripts, styles, fonts, images, media and downloads. Such a path is never a client-side route.
const ASSETS: &str = "[cm]?js|css|map|wasm|woff2?|[ot]tf|eot|a?png|jpe?g|gif|svgz?|webp|avif|ico|bmp|jxl|tiff?|\
                      mp[34]|m4[av]|web[am]|og[agv]|wav|flac|mov|vtt|glb|gltf|webmanifest|pdf|zip|gz|br|bin|docx|xlsx";
/// Extensions of text files. Such a path is a route only when a browser navigates to it, as to `/edit/config.json`.
const TEXTS: &str = "json|xml|txt|csv|md|ya?ml|toml";
/// Directories in which frameworks hash every name. `_nuxt/builds/latest.json` is the exception.
const HASHED_DIRECTORIES: &str =
    r"^/(_app/immutable|_astro|_next/static|_nuxt(?!/builds/latest))/(?!.*(/|\.html)$).";
/// The characters of paths that are written into the configuration or matched as hashed.
const SAFE: &str = "[A-Za-z0-9_./@~+-]";

/// How content-hashed files are recognised. A wrong match would keep a stale file in browsers for a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hashes {
    /// Only by a hash that cannot be mistaken for words, a date or a version.
    ByName,
    /// The output of Vite with its default file names, where any eight characters in `assets/` are a hash.
    Vite,
}

/// The response to a path without a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    /// Status 404.
    NotFound,
    /// `index.html`, unless the request is for a file.
    Index,
}

/// A shell command that prints the configuration. `copied` names directories whose files the build copies
/// unchanged, and which are therefore never immutable.
pub(super) fn print(hashes: Hashes, fallback: Fallback, copied: &[&str]) -> String {
    let quoted: Vec<String> = server(hashes, fallback).iter().map(|line| format!("'{line}'")).collect();
    let mut commands = vec![format!("printf '%s\\n' {}", quoted.join(" "))];
    if !copied.is_empty() {
        commands.push(format!(
            "for d in {}; do [ ! -d $d ] || (cd $d && find -L . -type f); done | LC_ALL=C grep -x '\\./{SAFE}*' \
             | grep -v '/\\.' | LC_ALL=C sort -u | sed 's,^\\.\\(.*\\),    location = \\1 {{ }},'",
            copied.join(" ")
        ));
    }
    format!("{{ {}; echo '}}'; }}", commands.join("; "))
}

/// The `server` block without its closing brace.
fn server(hashes: Hashes, fallback: Fallback) -> Vec<String> {
    let not_words = match hashes {
        Hashes::Vite => "",
        Hashes::ByName => r"(?=[\w-]{1,7}[A-Z])(?!([A-Z]?[a-z]{2,}+|[A-Z]{4,}+|[_-]|[vx]?[0-9]++x?)+\.)",
    };
    let hexadecimal =
        format!(r"^{SAFE}*[./-](?=[0-9a-f]*[0-9][a-f]+[0-9])[0-9a-f]{{8,}}(\.chunk)?\.({ASSETS})$");
    let base64 = format!(r"^/assets/{SAFE}+[.-]{not_words}[\w-]{{8}}\.({ASSETS})$");
    let last = match fallback {
        Fallback::NotFound => "=404",
        Fallback::Index => "@route",
    };
    let mut lines = vec![
        format!("listen {PORT};"),
        format!("root {ROOT};"),
        // Visitors use another scheme, host and port than this server sees.
        "absolute_redirect off;".to_owned(),
        "add_header Cache-Control no-cache;".to_owned(),
        // Another release may have the file, so no cache may keep the 404.
        "error_page 404 /.missing;".to_owned(),
        "location = /.missing { internal; add_header Cache-Control no-store always; try_files /404.html =404; }"
            .to_owned(),
        r"location ~ /\.(?!well-known/) { return 404; }".to_owned(),
    ];
    lines.extend([HASHED_DIRECTORIES, &hexadecimal, &base64].map(|pattern| {
        let header = "add_header Cache-Control \"public, max-age=31536000, immutable\";";
        format!("location ~ \"{pattern}\" {{ {header} try_files $uri =404; }}")
    }));
    lines.push(format!("location / {{ try_files $uri $uri/ $uri.html {last}; }}"));
    if fallback == Fallback::Index {
        lines.extend([
            "location @route {".to_owned(),
            format!(r"    if ($uri ~* \.({ASSETS})$) {{ return 404; }}"),
            "    if ($http_sec_fetch_dest ~ ^(script|style|font|image|audio|video|track|manifest|.*worker)$) { return 404; }"
                .to_owned(),
            "    set $request_for \"$uri $http_accept\";".to_owned(),
            format!("    if ($request_for ~* \"\\.({TEXTS}) (?!.*text/html)\") {{ return 404; }}"),
            "    try_files /index.html =404;".to_owned(),
            "}".to_owned(),
        ]);
    }
    std::iter::once("server {".to_owned()).chain(lines.iter().map(|line| format!("    {line}"))).collect()
}
