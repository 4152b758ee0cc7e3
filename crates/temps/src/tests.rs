//! Tests the top-level help, and generates the command reference from the same clap definitions.

mod manual;

use std::fmt::Write;

use clap::{Arg, Command, CommandFactory};
use temps_cli::{COMMAND_GROUPS, parse_args};

use super::Arguments;

const REFERENCE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");

fn render_help(args: &[&str]) -> String {
    let args: Vec<_> = ["temps"].iter().chain(args).map(Into::into).collect();
    parse_args::<Arguments>(&args).unwrap_err().render().to_string()
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let root = Arguments::command();
    let mut commands: Vec<_> = visible_subcommands(&root).map(Command::get_name).collect();
    let mut grouped_commands: Vec<_> =
        COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped_commands.sort_unstable();
    assert_eq!(commands, grouped_commands);
}

#[test]
fn help_lists_each_command_under_its_heading() {
    for args in [&[][..], &["-h"], &["--help"], &["help"]] {
        let help = render_help(args);
        for (heading, names) in COMMAND_GROUPS {
            let section =
                help.split("\n\n").find_map(|section| section.strip_prefix(&format!("{heading}:\n")));
            let rows = section.unwrap_or_else(|| panic!("no {heading} in {help}")).lines();
            let listed_names: Vec<_> =
                rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next()).collect();
            assert_eq!(listed_names.into_iter().filter(|name| !name.is_empty()).collect::<Vec<_>>(), names);
        }
        assert!(help.contains("--endpoint") && !help.contains("Commands:"), "{help}");
        assert!(help.contains("\n  rollback ") && help.contains("For the manual, open "), "{help}");
        assert!(!help.contains("address-helper") && !help.contains("\n  man "), "{help}");
    }
    assert!(render_help(&["help", "deployments"]).contains("skip-wait"));
}

#[test]
fn command_reference_is_current() {
    let reference = render_reference();
    if std::env::var_os("TEMPS_UPDATE_DOCS").is_some() {
        std::fs::write(REFERENCE_PATH, &reference).unwrap();
    }
    assert!(
        std::fs::read_to_string(REFERENCE_PATH).unwrap() == reference,
        "docs/reference/commands.md is out of date; run `TEMPS_UPDATE_DOCS=1 ./scripts/test command_reference`"
    );
}

fn render_reference() -> String {
    let mut root = Arguments::command();
    root.build();
    let mut page = "# Commands\n\n\
        Every command with its options, generated from the same definitions as `--help`. \
        See also the [exit codes](api.md#exit-codes).\n\n| task | commands |\n|---|---|\n"
        .to_owned();
    for (heading, names) in COMMAND_GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[{name}](#temps-{name})")).collect();
        writeln!(page, "| {heading} | {} |", links.join(", ")).unwrap();
    }
    page.push_str("\n## Global options\n");
    write_arguments(&mut page, root.get_arguments());
    for (heading, names) in COMMAND_GROUPS {
        writeln!(page, "\n## {heading}").unwrap();
        for name in names {
            write_command(&mut page, root.find_subcommand(name).unwrap(), "###");
        }
    }
    page
}

fn write_command(page: &mut String, command: &Command, level: &str) {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "").replace("\n       ", "\n");
    writeln!(
        page,
        "\n{level} {}\n\n{}\n\n```text\n{usage}\n```",
        command.get_bin_name().unwrap(),
        escape(&about)
    )
    .unwrap();
    let aliases: Vec<_> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        writeln!(page, "\nAlso available as `{}`.", aliases.join("`, `")).unwrap();
    }
    write_arguments(
        page,
        command.get_arguments().filter(|arg| arg.get_help_heading() != Some("Global options")),
    );
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        writeln!(page, "\n```text\n{notes}\n```").unwrap();
    }
    for subcommand in visible_subcommands(command) {
        write_command(page, subcommand, "####");
    }
}

fn write_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let mut header = "\n| argument | description |\n|---|---|\n";
    for arg in
        arguments.filter(|arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str()))
    {
        let short_flag =
            arg.get_short().filter(|_| arg.get_long().is_some()).map(|short_flag| format!("-{short_flag}, "));
        let help = arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help"));
        let mut text = escape(&help.to_string())
            .replace("\n\n", " ")
            .replace('\n', " ")
            .trim_end_matches('.')
            .to_owned();
        if arg.get_action().takes_values() {
            let possible_values = arg.get_possible_values();
            let possible_values =
                possible_values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name());
            write_values(&mut text, "Values", possible_values);
            write_values(
                &mut text,
                "Default",
                arg.get_default_values().iter().filter_map(|value| value.to_str()),
            );
        }
        write_values(&mut text, "Alias", arg.get_visible_aliases().unwrap_or_default().into_iter());
        write_values(&mut text, "Environment", arg.get_env().and_then(|name| name.to_str()).into_iter());
        let row = format!("`{}{arg}`\t{text}.", short_flag.unwrap_or_default())
            .replace('|', "\\|")
            .replace('\t', " | ");
        writeln!(page, "{}| {row} |", std::mem::take(&mut header)).unwrap();
    }
}

fn write_values<'a>(text: &mut String, label: &str, values: impl Iterator<Item = &'a str>) {
    let values: Vec<_> = values.filter(|value| !value.is_empty()).collect();
    if !values.is_empty() {
        write!(text, ". {label}: `{}`", values.join("`, `")).unwrap();
    }
}

/// Escapes Markdown special characters outside code spans.
fn escape(text: &str) -> String {
    let spans = text.split('`').enumerate();
    let spans =
        spans.map(
            |(n, span)| {
                if n % 2 == 0 { span.replace('<', "\\<").replace('*', "\\*") } else { span.to_owned() }
            },
        );
    spans.collect::<Vec<_>>().join("`")
}
