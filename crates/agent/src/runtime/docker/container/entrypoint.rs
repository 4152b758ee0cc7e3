//! Combines the user's command with the image's entrypoint. Performs no I/O.
//!
//! In many images, the entrypoint is a wrapper script that prepares the container and then runs its
//! arguments. Such an entrypoint is kept. In other images, the entrypoint is the application itself and would
//! treat the command as its arguments. Such an entrypoint is replaced, unless `keep_entrypoint` is set.

use bollard::models::ImageConfig;
use temps_core::model::ContainerOptions;

use super::command_line::{append_to, to_argv};

/// Init programs, which only supervise the command that follows them.
const INIT_PROGRAMS: [&str; 7] =
    ["tini", "tini-static", "dumb-init", "catatonit", "docker-init", "init", "systemd"];
/// Init programs that must run as PID 1.
const PID1_PROGRAMS: [&str; 2] = ["init", "systemd"];
/// Script interpreters. If the entrypoint is one of these, the command may be just a script name.
const INTERPRETERS: [&str; 9] = ["bun", "deno", "java", "node", "nodejs", "php", "python", "python3", "ruby"];

/// Overrides for the entrypoint and command; `None` uses the image's value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime::docker) struct Invocation {
    pub(in crate::runtime::docker) entrypoint: Option<Vec<String>>,
    pub(in crate::runtime::docker) cmd: Option<Vec<String>>,
}

/// Chooses the entrypoint and command for a process with the command line `line`, which may be empty.
pub(super) fn resolve_process(image: &ImageConfig, options: &ContainerOptions, line: &str) -> Invocation {
    let argv = to_argv(line);
    let entrypoint = options.entrypoint.as_ref().or(image.entrypoint.as_ref());
    let kept_program = entrypoint.filter(|_| options.keep_entrypoint && argv.is_some());
    match kept_program.map(Vec::as_slice) {
        // An init runs any command, and no shell may take PID 1 from it.
        Some([init]) if PID1_PROGRAMS.contains(&basename(init)) => resolve_invocation(image, options, argv),
        Some(program @ [first, ..]) if !first.is_empty() => {
            Invocation { entrypoint: Some(append_to(program, line)), cmd: None }
        }
        _ => resolve_invocation(image, options, argv),
    }
}

/// Chooses the entrypoint and command for the user's command `argv`, if there is one.
pub(in crate::runtime::docker) fn resolve_invocation(
    image: &ImageConfig,
    options: &ContainerOptions,
    argv: Option<Vec<String>>,
) -> Invocation {
    if let Some(entrypoint) = &options.entrypoint {
        return match (entrypoint.is_empty(), argv) {
            // An empty string clears the image's entrypoint.
            (true, argv) => {
                Invocation { entrypoint: Some(vec![String::new()]), cmd: argv.or_else(|| image.cmd.clone()) }
            }
            (false, argv) => Invocation { entrypoint: Some(entrypoint.clone()), cmd: argv },
        };
    }
    let Some(argv) = argv else { return Invocation::default() };
    let image_entrypoint = image.entrypoint.as_deref().unwrap_or_default();
    if accepts_command(image_entrypoint, &argv) {
        return Invocation { entrypoint: None, cmd: Some(argv) };
    }
    // Keep the init program in front of the new command.
    let init_program = image_entrypoint.first().filter(|first| INIT_PROGRAMS.contains(&basename(first)));
    let separator_index = init_program.and_then(|_| image_entrypoint.iter().position(|word| word == "--"));
    let init_prefix = separator_index.map(|index| image_entrypoint[..=index].to_vec()).unwrap_or_default();
    Invocation { entrypoint: Some(init_prefix.into_iter().chain(argv).collect()), cmd: None }
}

/// Returns whether the command can be passed to the entrypoint as arguments.
fn accepts_command(entrypoint: &[String], argv: &[String]) -> bool {
    let mut remaining_args = entrypoint;
    if remaining_args.first().is_some_and(|first| INIT_PROGRAMS.contains(&basename(first))) {
        let command_start = remaining_args.iter().position(|word| word == "--").map_or(1, |index| index + 1);
        remaining_args = &remaining_args[command_start.min(remaining_args.len())..];
    }
    let Some(program) = remaining_args.first().map(|first| basename(first)) else { return true };
    let first_arg = argv.first().map(String::as_str).unwrap_or_default();
    let is_wrapper =
        program.contains("entrypoint") || program.contains("entry-point") || program == "launcher";
    let is_file = first_arg.rsplit_once('.').is_some_and(|(_, extension)| !extension.contains('/'));
    let is_interpreter = remaining_args.len() == 1 && INTERPRETERS.contains(&program);
    // A command that starts with an option is meant for the image's own program.
    is_wrapper || first_arg.starts_with('-') || is_interpreter && is_file
}

/// Returns whether the image has its own init that must run as PID 1.
pub(super) fn has_init(image: &ImageConfig, invocation: &Invocation) -> bool {
    let image_entrypoint = || {
        image
            .entrypoint
            .as_ref()
            .filter(|image_entrypoint| !image_entrypoint.is_empty())
            .or(image.cmd.as_ref())
    };
    let effective_entrypoint = invocation.entrypoint.as_ref().or_else(image_entrypoint);
    effective_entrypoint
        .and_then(|effective_entrypoint| effective_entrypoint.first())
        .is_some_and(|first| PID1_PROGRAMS.contains(&basename(first)))
}

fn basename(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use bollard::models::ImageConfig;
    use temps_core::model::ContainerOptions;

    use super::{has_init, resolve_invocation, resolve_process};

    fn parse_argv(text: &str) -> Option<Vec<String>> {
        (!text.is_empty()).then(|| text.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn command_keeps_wrapper_entrypoints_and_replaces_others() {
        for (image_entrypoint, command, entrypoint, cmd) in [
            // No command: the image's defaults apply.
            ("docker-entrypoint.sh", "", "", ""),
            // Wrapper scripts that run their arguments.
            ("docker-entrypoint.sh", "nginx -g x", "", "nginx -g x"),
            ("/usr/bin/tini -- /docker-entrypoint.sh", "celery worker", "", "celery worker"),
            ("tini --", "celery worker", "", "celery worker"),
            ("/cnb/lifecycle/launcher", "worker", "", "worker"),
            ("/init", "celery worker", "", "celery worker"),
            ("", "celery worker", "", "celery worker"),
            // The entrypoint is the application itself.
            ("gunicorn app:app", "celery worker", "celery worker", ""),
            ("/bin/sh -c gunicorn", "celery worker", "celery worker", ""),
            ("tini -- python app.py", "celery worker", "tini -- celery worker", ""),
            ("/server", "--port 80", "", "--port 80"),
            ("python3", "worker.py", "", "worker.py"),
            ("python3", "celery worker", "celery worker", ""),
        ] {
            let image = ImageConfig { entrypoint: parse_argv(image_entrypoint), ..ImageConfig::default() };
            let invocation = resolve_invocation(&image, &ContainerOptions::default(), parse_argv(command));
            assert_eq!(
                (invocation.entrypoint, invocation.cmd),
                (parse_argv(entrypoint), parse_argv(cmd)),
                "{image_entrypoint} | {command}"
            );
        }
    }

    #[test]
    fn keep_entrypoint_appends_the_command() {
        let image = ImageConfig { entrypoint: parse_argv("echo tool"), ..ImageConfig::default() };
        let options = ContainerOptions { keep_entrypoint: true, ..ContainerOptions::default() };
        for (line, expected) in [
            ("export 'a  $B'", "tool export a  $B\n"),
            ("/bin/sh -c 'a; b'", "tool /bin/sh -c a; b\n"),
            ("serve --token \"$TOKEN\"", "tool serve --token x; y\n"),
            ("migrate && \"$@\" seed", "tool migrate\ntool seed\n"),
            ("( echo create\n) && ( \"$@\" migrate\n)", "create\ntool migrate\n"),
        ] {
            let argv = resolve_process(&image, &options, line).entrypoint.unwrap();
            let output = std::process::Command::new(&argv[0]).args(&argv[1..]).env("TOKEN", "x; y").output();
            assert_eq!(String::from_utf8_lossy(&output.unwrap().stdout), expected, "{line}");
        }
        assert_eq!(resolve_process(&image, &options, "").entrypoint, None);
        assert_eq!(resolve_process(&ImageConfig::default(), &options, "a b").cmd, parse_argv("a b"));
    }

    #[test]
    fn configured_entrypoint_overrides_the_image() {
        let image = ImageConfig {
            entrypoint: parse_argv("/app"),
            cmd: parse_argv("serve"),
            ..ImageConfig::default()
        };
        let options_with = |entrypoint: &str| ContainerOptions {
            entrypoint: Some(parse_argv(entrypoint).unwrap_or_default()),
            ..ContainerOptions::default()
        };
        let invocation = resolve_invocation(&image, &options_with("/other"), None);
        assert_eq!((invocation.entrypoint, invocation.cmd), (parse_argv("/other"), None));
        let cleared_invocation = resolve_invocation(&image, &options_with(""), None);
        assert_eq!(
            (cleared_invocation.entrypoint, cleared_invocation.cmd),
            (Some(vec![String::new()]), parse_argv("serve"))
        );
    }

    #[test]
    fn detects_init_that_must_be_pid_1() {
        let detects_init = |image_entrypoint: &str| {
            let image = ImageConfig { entrypoint: parse_argv(image_entrypoint), ..ImageConfig::default() };
            has_init(&image, &resolve_invocation(&image, &ContainerOptions::default(), None))
        };
        assert!(
            detects_init("/init")
                && detects_init("/sbin/init")
                && !detects_init("tini -- app")
                && !detects_init("/app")
        );
    }
}
