//! `temps scale`: sets the number of instances of each process.

use std::collections::BTreeMap;

use serde_json::json;
use temps_project::names;
use temps_wire::client::Api;
use temps_wire::proto::{ResetScaleRequest, ScaleRequest};

use crate::commands::Console;
use crate::commands::deployments::AcceptArgs;
use crate::exit::{Code, Failure};
use crate::settings::Target;

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  temps scale web=3 worker=1 -p my-app\n\n\
    An instance count set here overrides temps.toml until you reset it. To go back to the count in temps.toml:\n  \
    temps scale --reset -p my-app")]
pub struct ScaleArgs {
    /// Number of instances to run for each process
    #[arg(required_unless_present = "reset", value_name = "PROCESS=N", value_parser = parse_instance_count)]
    wanted: Vec<(String, u32)>,
    /// Go back to the instance count in temps.toml, for one process or for all
    #[arg(long, value_name = "PROCESS", num_args = 0..=1, conflicts_with = "wanted")]
    reset: Option<Option<String>>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    accept: AcceptArgs,
}

pub(in crate::commands) async fn run(console: &mut Console, args: ScaleArgs) -> Result<Code, Failure> {
    if let Some(process) = args.reset {
        return reset_scale(console, process, &args.target, args.accept.accept).await;
    }
    let mut instances = BTreeMap::new();
    for (process, n) in &args.wanted {
        if instances.insert(process.clone(), *n).is_some() {
            return Err(Failure::usage(format!("process `{process}` is specified twice")));
        }
    }
    let (project, environment) = console.target(&args.target)?;
    let request = ScaleRequest { project, environment, instances, accept: args.accept.accept };
    let no_change = console.client()?.send(&request, Api::scale).await?.no_change;
    let ScaleRequest { project, environment, instances, .. } = request;
    let value = json!({ "project": project, "environment": environment, "instances": instances, "no_change": no_change });
    let counts: Vec<String> = args.wanted.iter().map(|(process, n)| format!("{process}={n}")).collect();
    let counts = counts.join(" ");
    let text = match no_change {
        true => format!("{project} ({environment}) already has {counts}; nothing was changed."),
        false => format!("Scaling {project} ({environment}) to {counts}."),
    };
    console.print_result(&value, &text)
}

async fn reset_scale(
    console: &mut Console,
    process: Option<String>,
    target: &Target,
    accept: Vec<String>,
) -> Result<Code, Failure> {
    let (project, environment) = console.target(target)?;
    let request =
        ResetScaleRequest { project, environment, processes: process.into_iter().collect(), accept };
    let no_change = console.client()?.send(&request, Api::reset_scale).await?.no_change;
    let ResetScaleRequest { project, environment, processes, .. } = request;
    let value =
        json!({ "project": project, "environment": environment, "reset": processes, "no_change": no_change });
    let text = match no_change {
        true => format!(
            "{project} ({environment}) already uses the instance counts in temps.toml; nothing was changed."
        ),
        false => format!("Scaling {project} ({environment}) to the instance counts in temps.toml."),
    };
    console.print_result(&value, &text)
}

fn parse_instance_count(text: &str) -> Result<(String, u32), String> {
    let (process, n) = text.split_once('=').ok_or_else(|| {
        format!("expected PROCESS=N, such as web=3; if `{text}` is a project, use `-p {text}`")
    })?;
    names::check("process", process)?;
    let n =
        n.parse().ok().filter(|n| *n <= 1_000).ok_or("the number of instances must be between 0 and 1000")?;
    Ok((process.to_owned(), n))
}

#[cfg(test)]
mod tests {
    use super::parse_instance_count;

    #[test]
    fn parses_instance_counts() {
        assert_eq!(parse_instance_count("web=3"), Ok(("web".to_owned(), 3)));
        assert_eq!(parse_instance_count("web=0"), Ok(("web".to_owned(), 0)));
        for text in ["web", "=3", "web=", "web=-1", "web=1001", "web=x", "Web=1"] {
            assert!(parse_instance_count(text).is_err(), "{text}");
        }
    }
}
