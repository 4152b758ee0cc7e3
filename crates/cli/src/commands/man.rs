//! `temps man`: manual pages with the same content as `--help`.

use std::fs;
use std::path::{Path, PathBuf};

use clap_mangen::Man as Page;

use super::Console;
use crate::exit::{Code, Failure};
use crate::output_file::{self, Content};

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  temps man | man -l -\n  temps man ~/.local/share/man/man1")]
pub struct ManArgs {
    /// Write one page per command to this directory, creating it if needed
    #[arg(value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
}

pub(super) fn run(console: &mut Console, args: &ManArgs, root: clap::Command) -> Result<Code, Failure> {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    match &args.directory {
        None => console.screen.write_stdout(&render_page(&root)?)?,
        Some(directory) => write_pages(&root, &console.cwd.join(directory))?,
    }
    Ok(Code::Success)
}

fn render_page(command: &clap::Command) -> Result<Vec<u8>, Failure> {
    let version = command.get_version().unwrap_or_default();
    let mut text = Vec::new();
    // Use the version instead of a date, so that the output is reproducible.
    let page = Page::new(command.clone()).date(format!("temps {version}")).source("Temps");
    page.render(&mut text)?;
    // `clap_mangen` uses the heading "EXTRA" for the text that follows the options, but man pages
    // conventionally use "NOTES".
    let text = String::from_utf8(text).map_err(Failure::other)?;
    Ok(text.replace("\n.SH EXTRA\n", "\n.SH NOTES\n").into_bytes())
}

/// Writes the man pages of a command and its visible subcommands.
fn write_pages(command: &clap::Command, directory: &Path) -> Result<(), Failure> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    fs::create_dir_all(directory).map_err(|error| {
        Failure::other(format!("cannot write manual pages to {}: {error}", directory.display()))
    })?;
    output_file::write(&directory.join(format!("{name}.1")), Content::ManualPage, &render_page(command)?)?;
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
        .try_for_each(|subcommand| write_pages(subcommand, directory))
}
