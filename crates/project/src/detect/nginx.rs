//! Generates the nginx configuration for static sites: cache headers, 404 responses and client-side routes.

pub(crate) const DOCUMENT_ROOT: &str = "/usr/share/nginx/html";
/// File extensions of scripts, styles, fonts, images, media and downloads. A path with one of these
/// extensions is never a client-side route.
const ASSET_EXTENSIONS: &str = "[cm]?js|css|map|wasm|woff2?|[ot]tf|eot|a?png|jpe?g|gif|svgz?|webp|avif|ico|bmp|jxl|tiff?|\
                      mp[34]|m4[av]|web[am]|og[agv]|wav|flac|mov|vtt|glb|gltf|webmanifest|pdf|zip|gz|br|bin|docx|xlsx";
/// Extensions of text files. A path with such an extension, like `/edit/config.json`, counts as a client-side
/// route only if a browser navigates to it.
const TEXT_EXTENSIONS: &str = "json|xml|txt|csv|md|ya?ml|toml";
/// Directories in which frameworks content-hash every file name, except `_nuxt/builds/latest.json`.
const HASHED_DIRS_PATTERN: &str =
    r"^/(_app/immutable|_astro|_next/static|_nuxt(?!/builds/latest))/(?!.*(/|\.html)$).";
/// Media types that nginx lacks. Browsers refuse a module without its type. Outside the `server` block, this
/// extends nginx's table instead of replacing it.
const EXTRA_TYPES: &str = "types { text/javascript mjs; application/manifest+json webmanifest; }";
/// Regex character class for paths. Only paths made of these characters are written into the configuration or
/// treated as content-hashed.
const PATH_CHARS: &str = "[A-Za-z0-9_./@~+-]";

/// How content-hashed files are recognised. A false positive would keep a stale file in browsers for a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashDetection {
    /// Match only hashes that cannot be mistaken for a word, a date or a version.
    ByName,
    /// Assume Vite's default file names, where any eight-character suffix in `assets/` is a hash.
    Vite,
}

/// The response when a path matches no file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    /// Respond with status 404.
    NotFound,
    /// Serve `index.html`, unless the request is for a static asset.
    Index,
}

/// The settings of a site's `server` block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Server<'a> {
    pub(super) port: u16,
    pub(super) hash_detection: HashDetection,
    pub(super) fallback: Fallback,
    /// A path such as `/docs`, under which the site is served in addition to `/`.
    pub(super) base_path: Option<&'a str>,
}

/// Returns a shell command that prints the configuration. `copied_dirs` lists directories that the build
/// copies unchanged, so their files are never marked immutable.
pub(super) fn print_config_command(server: Server<'_>, copied_dirs: &[&str]) -> String {
    let lines = std::iter::once(EXTRA_TYPES.to_owned()).chain(server_block(server));
    let quoted_lines: Vec<String> = lines.map(|line| format!("'{line}'")).collect();
    let mut commands = vec![format!("printf '%s\\n' {}", quoted_lines.join(" "))];
    if !copied_dirs.is_empty() {
        commands.push(format!(
            "for d in {}; do [ ! -d $d ] || (cd $d && find -L . -type f); done | LC_ALL=C grep -x '\\./{PATH_CHARS}*' \
             | grep -v '/\\.' | LC_ALL=C sort -u | sed 's,^\\.\\(.*\\),    location = \\1 {{ }},'",
            copied_dirs.join(" ")
        ));
    }
    format!("{{ {}; echo '}}'; }}", commands.join("; "))
}

/// Returns the `server` block without its closing brace.
fn server_block(server: Server<'_>) -> Vec<String> {
    let Server { port, hash_detection, fallback, base_path } = server;
    let word_exclusion_pattern = match hash_detection {
        HashDetection::Vite => "",
        HashDetection::ByName => {
            r"(?=[\w-]{1,7}[A-Z])(?!([A-Z]?[a-z]{2,}+|[A-Z]{4,}+|[_-]|[vx]?[0-9]++x?)+\.)"
        }
    };
    let hex_hash_pattern = format!(
        r"^{PATH_CHARS}*[./-](?=[0-9a-f]*[0-9][a-f]+[0-9])[0-9a-f]{{8,}}(\.chunk)?\.({ASSET_EXTENSIONS})$"
    );
    let base64_hash_pattern =
        format!(r"^/assets/{PATH_CHARS}+[.-]{word_exclusion_pattern}[\w-]{{8}}\.({ASSET_EXTENSIONS})$");
    let fallback_target = match fallback {
        Fallback::NotFound => "=404",
        Fallback::Index => "@route",
    };
    let mut lines = vec![
        format!("listen {port};"),
        format!("root {DOCUMENT_ROOT};"),
        // Use relative redirects, because nginx does not see the scheme, host and port that clients use.
        "absolute_redirect off;".to_owned(),
        "add_header Cache-Control no-cache;".to_owned(),
        // Another release may have the file, so the 404 must not be cached.
        "error_page 404 /.missing;".to_owned(),
        "location = /.missing { internal; add_header Cache-Control no-store always; try_files /404.html =404; }"
            .to_owned(),
        r"location ~ /\.(?!well-known/) { return 404; }".to_owned(),
    ];
    if let Some(base) = base_path {
        // Files and pages that the build already put under the base path take precedence.
        lines.push("if (-f $request_filename/index.html) { break; }".to_owned());
        lines.push(format!("if (!-f $request_filename) {{ rewrite ^{base}(?:/(.*))?$ /$1; }}"));
    }
    lines.extend([HASHED_DIRS_PATTERN, &hex_hash_pattern, &base64_hash_pattern].map(|pattern| {
        let header = "add_header Cache-Control \"public, max-age=31536000, immutable\";";
        format!("location ~ \"{pattern}\" {{ {header} try_files $uri =404; }}")
    }));
    lines.push(format!("location / {{ try_files $uri $uri/ $uri.html {fallback_target}; }}"));
    if fallback == Fallback::Index {
        lines.extend([
            "location @route {".to_owned(),
            format!(r"    if ($uri ~* \.({ASSET_EXTENSIONS})$) {{ return 404; }}"),
            "    if ($http_sec_fetch_dest ~ ^(script|style|font|image|audio|video|track|manifest|.*worker)$) { return 404; }"
                .to_owned(),
            "    set $request_for \"$uri $http_accept\";".to_owned(),
            format!("    if ($request_for ~* \"\\.({TEXT_EXTENSIONS}) (?!.*text/html)\") {{ return 404; }}"),
            "    try_files /index.html =404;".to_owned(),
            "}".to_owned(),
        ]);
    }
    std::iter::once("server {".to_owned()).chain(lines.iter().map(|line| format!("    {line}"))).collect()
}

#[cfg(test)]
mod tests {
    use crate::detect::tests::dockerfile_body;

    #[test]
    fn adds_the_type_of_modules_outside_the_server_block() {
        let text = dockerfile_body(&[("index.html", "")]);
        assert!(text.split_once("server {").unwrap().0.contains("text/javascript mjs;"), "{text}");
    }
}
