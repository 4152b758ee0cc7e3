//! Converts a command line to a container's argv.
//!
//! A shell is used only if the command needs one. This lets images without a shell work, and lets signals
//! reach the application directly.

/// Characters that are special to a shell outside quotes, apart from word separators.
const SHELL_METACHARACTERS: &str = "|&;<>()$`*?[]{}#~!\n";

/// Shell builtins and keywords, which cannot run as programs.
const SHELL_BUILTINS: [&str; 22] = [
    ".", ":", "case", "cd", "command", "eval", "exec", "exit", "export", "for", "if", "read", "set", "shift",
    "source", "trap", "ulimit", "umask", "unset", "until", "wait", "while",
];

/// Converts a command line to argv. Returns `None` if it is empty.
pub(in crate::runtime::docker) fn to_argv(line: &str) -> Option<Vec<String>> {
    if line.trim().is_empty() {
        return None;
    }
    let direct_argv =
        if needs_shell(line) { None } else { shlex::split(line).filter(|argv| starts_with_program(argv)) };
    // `exec` replaces the shell with a single program, so that signals reach the application directly.
    let exec_prefix = if is_simple_command(line) { "exec " } else { "" };
    Some(
        direct_argv
            .unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned(), format!("{exec_prefix}{line}")]),
    )
}

/// Returns the argv that runs `program` with the arguments in `line`.
///
/// If the line needs a shell, the shell runs first and has `program` as `"$@"`. That is put in front of the
/// line, unless the line starts with a subshell.
pub(super) fn append_to(program: &[String], line: &str) -> Vec<String> {
    if let Some(arguments) = shlex::split(line).filter(|_| !needs_shell(line)) {
        return program.iter().cloned().chain(arguments).collect();
    }
    let line = line.trim_start();
    let prefix = match (is_simple_command(line), line.starts_with('(')) {
        (true, _) => "exec \"$@\" ",
        (false, false) => "\"$@\" ",
        (false, true) => "",
    };
    let shell = ["/bin/sh", "-c", &format!("{prefix}{line}"), "sh"].map(str::to_owned);
    shell.into_iter().chain(program.iter().cloned()).collect()
}

/// Returns whether the line runs exactly one program, regardless of how the shell expands its arguments.
fn is_simple_command(line: &str) -> bool {
    let has_no_operators =
        !line.contains(['|', '&', ';', '<', '>', '(', ')', '`', '{', '}', '#', '!', '\n', '\\']);
    let first_word = line.split_whitespace().next().unwrap_or_default();
    let runs_program = !first_word.contains(['=', '$', '"', '\'', '*', '?', '[', '~'])
        && !SHELL_BUILTINS.contains(&first_word);
    has_no_operators && runs_program && line.matches(['"', '\'']).count().is_multiple_of(2)
}

/// Returns whether a shell remains as the parent process. If so, signals must go to the whole process group.
pub(super) fn has_shell_parent(argv: &[String]) -> bool {
    matches!(argv, [shell, flag, line] if shell == "/bin/sh" && flag == "-c" && !line.starts_with("exec "))
}

pub(super) fn has_background_job(line: &str) -> bool {
    line.replace("&&", "").replace(">&", "").contains('&')
}

fn starts_with_program(argv: &[String]) -> bool {
    argv.first()
        .is_some_and(|first_word| !first_word.contains('=') && !SHELL_BUILTINS.contains(&first_word.as_str()))
}

fn needs_shell(line: &str) -> bool {
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None | Some('"'), '\\') => {
                // Line continuations need a real shell.
                if chars.next().is_none_or(|escaped| escaped == '\n') {
                    return true;
                }
            }
            (None, '"' | '\'') => quote = Some(c),
            (None, c) if SHELL_METACHARACTERS.contains(c) => return true,
            (Some('"'), '$' | '`') => return true,
            (Some(open_quote), c) if c == open_quote => quote = None,
            (None | Some(_), _) => {}
        }
    }
    quote.is_some()
}

#[cfg(test)]
mod tests {
    use super::to_argv;

    fn assert_argv(line: &str, expected: &[&str]) {
        assert_eq!(to_argv(line).unwrap_or_default(), expected, "{line}");
    }

    #[test]
    fn simple_commands_run_without_a_shell() {
        assert_eq!(to_argv("  "), None);
        assert_argv("node server.js", &["node", "server.js"]);
        assert_argv(
            " /app  serve --name 'a b' \"c d\" e\\ f",
            &["/app", "serve", "--name", "a b", "c d", "e f"],
        );
        assert_argv("app --filter 'a|b && $c' ''", &["app", "--filter", "a|b && $c", ""]);
        assert_argv("app --level=3 x=y", &["app", "--level=3", "x=y"]);
    }

    #[test]
    fn shell_syntax_runs_in_a_shell() {
        for line in [
            "a && b",
            "a; b",
            "a | b",
            "A=b app",
            "exec app serve",
            "cd x",
            "app 'unfinished",
            "app \\",
            "a\nb",
            "app \"`date`\"",
        ] {
            assert_argv(line, &["/bin/sh", "-c", line]);
        }
        for line in ["app $PORT", "app \"$PORT\"", "app *.js"] {
            assert_argv(line, &["/bin/sh", "-c", &format!("exec {line}")]);
        }
    }
}
