//! Matches patterns whose only wildcard is `*`, in O(pattern length * text length) time.

/// Matches a branch or a tag. `*` matches any characters.
pub(crate) fn matches_name(pattern: &str, name: &str) -> bool {
    let (pattern, text) = (pattern.as_bytes(), name.as_bytes());
    let (mut p, mut t) = (0, 0);
    // Backtracking point: the position of the last `*`, and the end of the text it has matched.
    let mut last_star: Option<(usize, usize)> = None;
    while t < text.len() {
        match pattern.get(p) {
            Some(b'*') => {
                last_star = Some((p, t));
                p += 1;
            }
            Some(c) if *c == text[t] => {
                p += 1;
                t += 1;
            }
            _ => match last_star {
                Some((star_index, matched_end)) => {
                    last_star = Some((star_index, matched_end + 1));
                    p = star_index + 1;
                    t = matched_end + 1;
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|c| *c == b'*')
}
