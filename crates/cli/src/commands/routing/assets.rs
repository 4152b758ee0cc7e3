//! `temps assets`: lists and purges asset archives. Edges use these archives to serve the content-hashed
//! files of recent releases.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_core::text;
use temps_wire::client::Api;
use temps_wire::proto::{AssetArchive, ListAssetsRequest, ListAssetsResponse, PurgeAssetsRequest};
use temps_wire::reference::Reference;
use temps_wire::states::ArchiveState;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::Table;
use crate::settings::{ConfirmArgs, Target};
use crate::{json, timeline};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum AssetsCommand {
    /// List the archived assets of each release
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Delete the archived assets of a release on all nodes
    Purge(PurgeArgs),
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Purge assets when a file must no longer be public. Pages that are still open may then fail to load their scripts and\n\
    styles. Copies in browsers and CDNs are not affected.\n\n\
    Examples:\n  temps assets purge -p shop r12\n  temps assets purge -p shop -e staging --all"
)]
pub struct PurgeArgs {
    /// The release, such as r12, or its commit
    #[arg(value_name = "RELEASE", value_parser = Reference::parse_release, required_unless_present = "all")]
    release: Option<Reference>,
    /// Purge the assets of all releases
    #[arg(long, conflicts_with = "release")]
    all: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(in crate::commands) async fn run(console: &mut Console, command: AssetsCommand) -> Result<Code, Failure> {
    match command {
        AssetsCommand::List { target } => list(console, &target).await,
        AssetsCommand::Purge(args) => purge(console, args).await,
    }
}

async fn list(console: &mut Console, target: &Target) -> Result<Code, Failure> {
    let (project, environment) = console.announce(target)?;
    let request = ListAssetsRequest { project, environment };
    let response = console.client()?.send(&request, Api::list_assets).await?;
    let ListAssetsRequest { project, environment } = request;
    let value = json!({
        "project": project,
        "environment": environment,
        "archives": response.archives.iter().map(to_json).collect::<Vec<_>>(),
        "nodes_up": response.nodes_up,
        "needs_upgrade": response.needs_upgrade,
    });
    if response.archives.is_empty() {
        return console.print_result(&value, &format!("{project} ({environment}) has no archived assets."));
    }
    console.print_result(&value, &render_table(&response, &console.screen.options.zone))
}

fn to_json(archive: &AssetArchive) -> Value {
    json!({
        "release": archive.release,
        "state": archive.state,
        "files": archive.files,
        "bytes": archive.bytes,
        "in_use": archive.in_use,
        "expires_at": json::time(archive.expires_ms),
        "nodes": archive.nodes,
    })
}

fn render_table(response: &ListAssetsResponse, zone: &TimeZone) -> String {
    let mut table = Table::new(["RELEASE", "STATE", "FILES", "SIZE", "EXPIRES", "NODES"]);
    for archive in &response.archives {
        let dash_unless_stored =
            |cell: String| if archive.state() == Some(ArchiveState::Stored) { cell } else { "-".to_owned() };
        table.add_row([
            format!("r{}", archive.release),
            archive.state.clone(),
            dash_unless_stored(archive.files.to_string()),
            dash_unless_stored(text::bytes(archive.bytes)),
            match archive.expires_ms {
                Some(at) => timeline::format_date(at, zone),
                None if archive.in_use => "in use".to_owned(),
                None => "-".to_owned(),
            },
            dash_unless_stored(format!("{} of {}", archive.nodes, response.nodes_up)),
        ]);
    }
    table.render()
}

async fn purge(console: &mut Console, args: PurgeArgs) -> Result<Code, Failure> {
    let PurgeArgs { release, all, target, consent } = args;
    let (project, environment) = console.target(&target)?;
    let release = console.release_number(release.as_ref(), (&project, &environment)).await?;
    let releases_text = release.map_or_else(|| "all releases".to_owned(), |release| format!("r{release}"));
    let subject = format!("{releases_text} of {project} ({environment})");
    let question = format!(
        "Purge the archived assets of {subject}? Pages that are still open may then fail to load these assets."
    );
    console.confirm(&question, consent)?;
    let request = PurgeAssetsRequest { project, environment, release, all };
    let response = console.client()?.send(&request, Api::purge_assets).await?;
    let PurgeAssetsRequest { project, environment, .. } = request;
    let value = json!({
        "project": project,
        "environment": environment,
        "release": release,
        "no_change": response.no_change,
        "remaining": response.remaining,
        "serving": response.serving,
    });
    let text = match response.no_change {
        true => format!("There are no archived assets for {subject}."),
        false => format!("Purged the archived assets of {subject}."),
    };
    console.print_result(&value, &text)?;
    for release in &response.serving {
        console.screen.note(&format!(
            "The running instances of r{release} still serve these files; deploy a release without the files to take them offline."
        ));
    }
    if !all && !response.remaining.is_empty() {
        let releases: Vec<_> = response.remaining.iter().map(|release| format!("r{release}")).collect();
        console.screen.note(&format!(
            "Other archives ({}) may hold the same files. Purge all archives with  temps assets purge -p {project} -e {environment} --all",
            releases.join(", ")
        ));
    }
    Ok(Code::Success)
}
