//! Lets a preview `ADD` a file whose name has a variable, as in `ADD ${JAR_FILE} app.jar`.
//!
//! A base image can set any variable, so such a source could be a URL. With `./` before it, the source names the same
//! file and is never a URL. The result still needs [`check`](super::engine_requests::check).

use std::collections::BTreeMap;

use super::engine_requests::{ADD, may_be_remote};
use super::{assignments, readings, split, substitute};
use crate::pattern::{capture, find_all};

/// Puts `./` before each source of `ADD` that is a path with the values from the Dockerfile and `arguments`.
#[must_use]
pub fn mark(text: &str, arguments: &BTreeMap<String, String>) -> String {
    let mut lines: Vec<_> = text.split_inclusive('\n').map(str::to_owned).collect();
    let (mut variables, none) = (BTreeMap::new(), BTreeMap::new());
    for instruction in readings::usual(text).unwrap_or_default() {
        let expand = |text: &str| substitute(text, [arguments, &variables, &none]);
        if let Some(declaration) = capture(r"(?is)^(?:ARG|ENV)\s+(.*)", &instruction.text) {
            let words = split(&expand(declaration));
            match &words[..] {
                [name, value] if !name.contains('=') => variables.extend([(name.clone(), value.clone())]),
                _ => variables.extend(assignments(&words)),
            }
        } else if let Some(paths) = capture(ADD, &instruction.text) {
            let is_json = paths.starts_with('[');
            let words = find_all(if is_json { r#""((?:[^"\\]|\\.)*)""# } else { r"(\S+)" }, paths);
            let offset = instruction.text.len() - paths.len() + usize::from(is_json);
            let mut marked = instruction.text.clone();
            for word in words.iter().rev().skip(1) {
                if may_be_remote(word.groups[0]) && !may_be_remote(&expand(word.groups[0])) {
                    marked.insert_str(offset + word.range.start, "./");
                }
            }
            if marked != instruction.text {
                instruction.replace_in(&mut lines, &marked);
            }
        }
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::mark;
    use crate::dockerfile::engine_requests::check;

    #[test]
    fn marks_only_sources_that_are_known_to_be_paths() {
        let start = "FROM a\nARG JAR=target/*.jar URL=http://example.com/a\nARG GIVEN\nENV VERSION 1\n";
        let arguments = [("GIVEN".to_owned(), "dist".to_owned())].into();
        for (add, expected, is_allowed) in [
            ("ADD ${JAR} $GIVEN", "ADD ./${JAR} $GIVEN", true),
            (
                "ADD --chown=$GIVEN a-$VERSION.tar \\\n $GIVEN /",
                "ADD --chown=$GIVEN ./a-$VERSION.tar  ./$GIVEN /\n",
                true,
            ),
            (r#"ADD ["$JAR","/"]"#, r#"ADD ["./$JAR","/"]"#, true),
            ("COPY <<EOF /a\nADD $JAR b\nEOF", "COPY <<EOF /a\nADD $JAR b\nEOF", true),
            ("ADD $URL /a", "ADD $URL /a", false),
            ("ADD $UNKNOWN /a", "ADD $UNKNOWN /a", false),
        ] {
            let marked = mark(&format!("{start}{add}\n"), &arguments);
            assert_eq!(marked, format!("{start}{expected}\n"));
            assert_eq!(check(&marked, &arguments).is_ok(), is_allowed, "{add}");
        }
    }
}
