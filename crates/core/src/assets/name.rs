//! Determines from a URL path what kind of asset it names, and whether the file name contains a content hash.

/// URL directories that frameworks use only for versioned build output. `project/detect/nginx.rs` matches the
/// same directories with a stricter pattern, because the nginx configuration lets browsers cache every
/// matching file.
const BUILD_OUTPUT_DIRS: [&str; 4] = ["/_next/static/", "/_nuxt/", "/_app/immutable/", "/_astro/"];

/// Minimum length of the content hashes that bundlers generate (Vite, Rollup, esbuild, Parcel, Propshaft).
const HASH_LENGTH: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Scripts, styles and fonts: a page breaks without them.
    Code,
    /// Images, sound and video.
    Media,
    /// JSON, which could also be an API response.
    Data,
}

/// How likely it is that a file name contains a content hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HashLikelihood {
    /// Nothing in the name resembles a hash.
    No,
    /// Shaped like a hash, but could be a word or a date, as in `logo-inverted.svg`.
    Maybe,
    /// Almost certainly a generated name.
    Yes,
}

/// Returns the asset kind based on the file extension. Returns `None` for files that are not assets, such as
/// HTML and source maps.
#[must_use]
pub fn kind(path: &str) -> Option<Kind> {
    let (_, extension) = file_name(path).rsplit_once('.')?;
    match extension {
        "js" | "mjs" | "cjs" | "css" | "wasm" | "woff" | "woff2" | "ttf" | "otf" | "eot" => Some(Kind::Code),
        "png" | "jpg" | "jpeg" | "gif" | "svg" | "webp" | "avif" | "ico" | "mp4" | "webm" | "mp3" | "ogg"
        | "wav" | "PNG" | "JPG" | "JPEG" => Some(Kind::Media),
        "json" => Some(Kind::Data),
        _ => None,
    }
}

/// Estimates whether an asset's path contains a content hash.
#[must_use]
pub fn hash_likelihood(path: &str) -> HashLikelihood {
    if BUILD_OUTPUT_DIRS.iter().any(|directory| path.contains(directory)) {
        return HashLikelihood::Yes;
    }
    let stem = file_name(path).rsplit_once('.').map_or("", |(stem, _)| stem);
    // Parts such as `.chunk`, `.min` and `.entry` can follow the hash.
    let suffixes = stem.split('.').filter_map(base64_suffix).map(classify_suffix);
    let words = stem.split(['.', '-', '_', '~']).filter(|word| word.len() >= HASH_LENGTH);
    suffixes.chain(words.map(classify_word)).max().unwrap_or(HashLikelihood::No)
}

/// The part of a path after the last slash.
#[must_use]
pub fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the last eight characters of `part` if they could be a Rollup hash. They must be URL-safe base64,
/// and must either follow a dash or make up all of `part`.
fn base64_suffix(part: &str) -> Option<&str> {
    let (prefix, suffix) = part.split_at_checked(part.len().checked_sub(HASH_LENGTH)?)?;
    let is_base64 = suffix.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'$'));
    (is_base64 && (prefix.is_empty() || prefix.ends_with('-'))).then_some(suffix)
}

fn classify_suffix(suffix: &str) -> HashLikelihood {
    let uppercase_count = suffix.bytes().skip(1).filter(u8::is_ascii_uppercase).count();
    let has_digit = suffix.bytes().any(|b| b.is_ascii_digit());
    if uppercase_count + usize::from(has_digit) >= 2 { HashLikelihood::Yes } else { HashLikelihood::Maybe }
}

fn classify_word(word: &str) -> HashLikelihood {
    let bytes = word.as_bytes();
    if !bytes.iter().all(u8::is_ascii_alphanumeric) {
        return HashLikelihood::No;
    }
    // Ordinary names such as `bootstrap5` and `1024x1024` switch between letters and digits at most twice.
    let transition_count = bytes
        .windows(2)
        .filter(|pair| matches!(pair, [a, b] if a.is_ascii_digit() != b.is_ascii_digit()))
        .count();
    match (bytes.iter().all(u8::is_ascii_hexdigit), transition_count) {
        (true, 1..) | (false, 3..) => HashLikelihood::Yes,
        (true, 0) => HashLikelihood::Maybe,
        (false, 0..=2) => HashLikelihood::No,
    }
}

#[cfg(test)]
mod tests {
    use super::{HashLikelihood, Kind, hash_likelihood, kind};

    #[test]
    fn distinguishes_hashed_from_handwritten_names() {
        for (path, expected) in [
            ("/assets/index-B-x_9kQz.js", HashLikelihood::Yes),
            ("/_next/static/x/_buildManifest.js", HashLikelihood::Yes),
            ("/static/admin/css/base.96c479cedf7a.css", HashLikelihood::Yes),
            ("/static/js/787.28cb0dcd.chunk.js", HashLikelihood::Yes),
            ("/assets/application-8b441ae0.css", HashLikelihood::Yes),
            ("/chunk-ZKQWPXLM.js", HashLikelihood::Yes),
            ("/main.x7k2p9q4w1e8r.js", HashLikelihood::Yes),
            ("/assets/chart-qwxzkvbn.js", HashLikelihood::Maybe),
            ("/logo-inverted.svg", HashLikelihood::Maybe),
            ("/photo_20240101.jpg", HashLikelihood::Maybe),
            ("/icon-1024x1024.png", HashLikelihood::No),
            ("/bootstrap5.min.css", HashLikelihood::No),
            ("/htmx-2.0.4.min.js", HashLikelihood::No),
            ("/favicon.ico", HashLikelihood::No),
            ("/größenwahn-ü.js", HashLikelihood::No),
            ("/0123abcd4567/", HashLikelihood::No),
        ] {
            assert_eq!(hash_likelihood(path), expected, "{path}");
        }
    }

    #[test]
    fn pages_and_source_maps_are_not_assets() {
        assert_eq!(kind("/a.woff2"), Some(Kind::Code));
        for path in ["/", "/a.html", "/a.js.map", "/a.js/b", "/.env", "/a.js.gz"] {
            assert_eq!(kind(path), None, "{path}");
        }
    }
}
