//! The top-level help, which groups commands by task.

use std::fmt::Write;
use std::path::PathBuf;

use clap::Command;
use clap::builder::StyledStr;

/// Command groups and their headings, in the order used by `--help` and the command reference.
pub const COMMAND_GROUPS: [(&str, &[&str]); 8] = [
    ("Get started", &["dev", "login", "init", "import"]),
    ("Deploy", &["deploy", "rollback", "deployments", "previews", "repositories", "projects"]),
    ("Configure applications", &["env", "secrets", "domains", "registries", "assets"]),
    (
        "Operate applications",
        &["scale", "restart", "stop", "start", "maintenance", "run", "exec", "jobs", "volumes", "databases"],
    ),
    ("Monitor", &["status", "logs", "metrics", "doctor", "notifications"]),
    ("Run a cluster", &["server", "nodes", "cluster", "backups", "recover"]),
    ("Control access", &["tokens", "people", "audit"]),
    ("Set up the CLI", &["context", "whoami", "logout", "config", "completions"]),
];

/// Returns `root` with its commands listed under the headings of [`COMMAND_GROUPS`] instead of in one list.
#[must_use]
pub(crate) fn with_grouped_help(mut root: Command) -> Command {
    let heading_style = *root.get_styles().get_header();
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in COMMAND_GROUPS {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name)).enumerate();
        let group_help = Command::new("")
            .subcommands(commands.map(|(order, command)| command.clone().display_order(order)))
            .disable_help_subcommand(true)
            .help_template("{subcommands}")
            .render_help();
        write!(template, "\n{heading_style}{heading}:{heading_style:#}\n{}", group_help.ansi())
            .expect("writing to a string cannot fail");
    }
    template.push_str("\n{all-args}{after-help}");
    for name in COMMAND_GROUPS.iter().flat_map(|(_, names)| *names) {
        if root.find_subcommand(name).is_some() {
            root = root.mut_subcommand(name, |command| command.hide(true));
        }
    }
    let manual = match installed_manual() {
        Some(page) => format!("For the manual, open {} in a browser.", page.display()),
        None => {
            "For the manual, open manual/index.html beside the packages, or docs/README.md in the source."
                .to_owned()
        }
    };
    root.help_template(template)
        .override_usage("temps [OPTIONS] <COMMAND>")
        .after_help(format!("Run `temps help COMMAND` for a command's options and examples.\n{manual}"))
}

/// Returns the path of the manual's index page, if the manual is installed under the same prefix as this
/// program.
fn installed_manual() -> Option<PathBuf> {
    let mut program = std::env::current_exe().ok()?;
    // Resolve a symlink first, because on macOS the path can be a package manager's link to the installed
    // program.
    if program.is_symlink() {
        program = program.canonicalize().ok()?;
    }
    let mut page = program.parent()?.parent()?.to_owned();
    page.extend(["share", "doc", "temps", "manual", "index.html"]);
    page.is_file().then_some(page)
}
