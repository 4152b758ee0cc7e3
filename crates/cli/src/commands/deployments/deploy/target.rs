//! Splits the positional arguments of `deploy` into a project and a directory.

use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PositionalArgs {
    pub(super) project: Option<String>,
    pub(super) path: PathBuf,
}

/// Interprets the positional arguments. A single argument is the directory if it contains `/` or `.`, or
/// names an existing directory. `my-app PATH` and `-p my-app PATH` are equivalent.
pub(super) fn parse_positionals(
    first: Option<&str>,
    second: Option<&str>,
    project_flag: Option<&str>,
    is_directory: impl Fn(&str) -> bool,
) -> Result<PositionalArgs, String> {
    let looks_like_path = |arg: &str| is_path(arg) || is_directory(arg);
    let positionals = |project: Option<&str>, path: Option<&str>| PositionalArgs {
        project: project.map(str::to_owned),
        path: PathBuf::from(path.unwrap_or(".")),
    };
    match (first, second, project_flag) {
        (None, _, flag) => Ok(positionals(flag, None)),
        (Some(arg), None, flag) if looks_like_path(arg) => Ok(positionals(flag, Some(arg))),
        (Some(project), path, None) => Ok(positionals(Some(project), path)),
        (Some(project), path, Some(flag)) if project == flag => Ok(positionals(Some(flag), path)),
        (Some(project), _, Some(flag)) => Err(format!(
            "\"{project}\" and -p {flag} both specify a project; if \"{project}\" is a directory, write ./{project}"
        )),
    }
}

/// Whether an argument cannot be a project's name.
pub(super) fn is_path(argument: &str) -> bool {
    argument.contains(['/', '.', std::path::MAIN_SEPARATOR])
}

#[cfg(test)]
mod tests {
    use super::{PositionalArgs, parse_positionals};

    fn assert_positionals(
        first: Option<&str>,
        second: Option<&str>,
        flag: Option<&str>,
        expected: Result<(Option<&str>, &str), &str>,
    ) {
        let actual = parse_positionals(first, second, flag, |arg| arg == "build");
        let expected = expected
            .map(|(project, path)| PositionalArgs { project: project.map(str::to_owned), path: path.into() })
            .map_err(str::to_owned);
        assert_eq!(actual, expected, "{first:?} {second:?} {flag:?}");
    }

    #[test]
    fn treats_path_like_argument_as_directory() {
        assert_positionals(None, None, None, Ok((None, ".")));
        assert_positionals(None, None, Some("my-app"), Ok((Some("my-app"), ".")));
        assert_positionals(Some("my-app"), None, None, Ok((Some("my-app"), ".")));
        assert_positionals(Some("."), None, None, Ok((None, ".")));
        assert_positionals(Some("./x"), None, Some("my-app"), Ok((Some("my-app"), "./x")));
        assert_positionals(Some("/srv/app"), None, None, Ok((None, "/srv/app")));
        assert_positionals(Some("temps.toml"), None, None, Ok((None, "temps.toml")));
        assert_positionals(Some("build"), None, None, Ok((None, "build")));
        assert_positionals(Some("my-app"), Some("build"), None, Ok((Some("my-app"), "build")));
        assert_positionals(Some("my-app"), Some("new"), None, Ok((Some("my-app"), "new")));
        assert_positionals(Some("my-app"), None, Some("my-app"), Ok((Some("my-app"), ".")));
        assert_positionals(
            Some("other"),
            None,
            Some("my-app"),
            Err("\"other\" and -p my-app both specify a project; if \"other\" is a directory, write ./other"),
        );
    }
}
