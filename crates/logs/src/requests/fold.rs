//! Reduces a request to its route. A part of a path stays only if it looks like a word, because everything else may
//! be an ID, an email address or a token.

/// Stands for all requests that got status 404, which a scanner can invent without end.
pub const NOT_FOUND: &str = "(not found)";
/// Stands for the paths that were too rare to keep apart.
pub const OTHER: &str = "(other)";

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const MAX_BYTES: usize = 120;
const MAX_WORD_BYTES: usize = 40;
/// Limits that allow `oauth2`, `i18n` and `getUserById`, but hardly any random text.
const MAX_DIGITS: usize = 2;
const MAX_BYTES_WITH_DIGITS: usize = 16;
const MAX_CAPITALS: usize = 3;

/// Replaces the contents of `route` with text such as `POST /orders/:id`. It has no quote and only one space, so it
/// can be part of a shell command.
pub fn fold(method: &str, path: &str, route: &mut String) {
    route.clear();
    route.push_str(if METHODS.contains(&method) { method } else { "OTHER" });
    route.push(' ');
    for segment in path.strip_prefix('/').unwrap_or(path).split('/') {
        route.push('/');
        if route.len() > MAX_BYTES {
            return route.push('*');
        }
        route.push_str(if is_word(segment) { segment } else { ":id" });
    }
}

fn is_word(segment: &str) -> bool {
    if segment.len() > MAX_WORD_BYTES {
        return false;
    }
    let (mut digits, mut capitals, mut has_letter) = (0, 0, false);
    for byte in segment.bytes() {
        match byte {
            b'a'..=b'z' => has_letter = true,
            b'A'..=b'Z' => (capitals, has_letter) = (capitals + 1, true),
            b'0'..=b'9' => digits += 1,
            b'-' | b'_' | b'.' => {}
            _ => return false,
        }
    }
    capitals <= MAX_CAPITALS
        && (digits == 0 || has_letter && digits <= MAX_DIGITS && segment.len() <= MAX_BYTES_WITH_DIGITS)
}

#[cfg(test)]
mod tests {
    use super::fold;

    #[test]
    fn keeps_words_and_folds_ids_and_credentials() {
        let long = "/word".repeat(2_000);
        for (path, expected) in [
            ("/", "/"),
            ("/api/v2/oauth2/getUserById/", "/api/v2/oauth2/getUserById/"),
            ("/helloworld.Greeter/SayHello", "/helloworld.Greeter/SayHello"),
            ("/orders/7/items/4711", "/orders/:id/items/:id"),
            ("/u/0198c0de-7f3a-7c21-9d0e-5b1a2c3d4e5f/edit", "/u/:id/edit"),
            ("/reset/MTIz/cxvbqa-3fe1d0a9b8c7", "/reset/MTIz/:id"),
            ("/invite/kJhGfDsAqWeRtYuI", "/invite/:id"),
            ("/users/ann@example.com", "/users/:id"),
            ("/cart;jsessionid=abc", "/:id"),
            ("/a'$(reboot)' \"<b>", "/:id"),
            ("/assets/index-B4x9Zk2q.js", "/assets/:id"),
            (&long, &format!("{}/*", "/word".repeat(24))),
        ] {
            let mut route = "old".to_owned();
            fold("GET", path, &mut route);
            assert_eq!(route, format!("GET {expected}"));
        }
        let mut route = String::new();
        fold("SECRET'", "*", &mut route);
        assert_eq!(route, "OTHER /:id");
    }
}
