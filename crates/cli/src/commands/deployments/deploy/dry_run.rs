//! `--dry-run`: shows what would be deployed. If the cluster is reachable, also shows what would change, and the
//! rollout plan.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use temps_core::model::{NodeId, Source, Spec};
use temps_deploy::outcome::print_overrides;
use temps_deploy::review::{self, AcceptBy};
use temps_deploy::source::{image, left_out, pack};
use temps_deploy::{confirmation, runtimes, warnings};
use temps_project::build_plan::{AvailableRuntimes, BuildPlan};
use temps_project::file::FileView;
use temps_project::{Decision, DetectedProject};
use temps_schedule::Schedule;
use temps_wire::client::Api;

use super::{Console, DeployArgs, DeployJob, plan};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::timeline;

/// Number of due times shown for each job.
const DUE_TIME_COUNT: usize = 3;

pub(super) async fn run(
    console: &mut Console,
    job: &mut DeployJob,
    args: &DeployArgs,
) -> Result<Code, Failure> {
    confirmation::warn_about_project_file(&mut console.screen, job);
    job.file.apply_overload_defaults();
    let summary = match &job.image {
        Some(reference) => describe_image(console, reference).await?,
        None => describe_directory(console, job).await?,
    };
    let plan: Result<_, Failure> = async {
        let Some(source) = &summary.source else { return Ok(None) };
        Ok(Some(console.client()?.send(&job.request(source), Api::preview_deployment).await?))
    }
    .await;
    let (plan, refusal) = match plan {
        Ok(plan) => (plan, None),
        // Fail the dry run, because a real deployment would fail with this error too.
        Err(failure) if matches!(failure.code, Code::Usage | Code::Conflict | Code::Other) => {
            (None, Some(failure))
        }
        Err(failure) => {
            console.screen.warn(&format!("could not get the plan from the cluster: {}", failure.message));
            (None, None)
        }
    };
    let comparison = plan.as_ref().and_then(|plan| plan.comparison.as_ref());
    let refusal = refusal.or_else(|| review::refusal(comparison?, AcceptBy::Flag));
    print_overrides(&mut console.screen, plan.as_ref().map_or(&[], |plan| plan.covered.as_slice()));
    let view = FileView::new(&job.project, &job.file);
    if console.screen.is_json() {
        let mut output_json = json!({ "environment": job.environment, "spec": view });
        output_json[summary.key] = summary.json;
        output_json["comparison"] = json!(comparison);
        output_json["plan"] = json!(plan.as_ref().map(plan::to_json));
        output_json["next_runs"] = json!(next_runs(&job.file.spec, |_, time| crate::json::time(Some(time))));
        console.screen.print_json(&output_json)?;
    } else {
        if let Some(text) = comparison.and_then(review::render) {
            let lines: Vec<_> = text.lines().map(|line| format!("# {line}\n")).collect();
            console.screen.print(&lines.concat())?;
        }
        console.screen.print(&format!(
            "# environment: {}\n# {}: {}",
            job.environment, summary.key, summary.description
        ))?;
        // Without the cluster, the file is all that can be shown. Without a file, the cluster has the settings.
        if args.all_settings || comparison.is_none() && refusal.is_none() && job.missing_file_path.is_none() {
            let spec = toml::to_string(&view).map_err(Failure::other)?;
            console.screen.print(&format!("\n{}", spec.trim_end()))?;
        }
        let next_runs = next_runs(&job.file.spec, Schedule::format);
        if !next_runs.is_empty() {
            let lines: Vec<_> =
                next_runs.iter().map(|(job, times)| format!("# {job}: {}", times.join(", "))).collect();
            console.screen.print(&format!("\n# --- the next runs of the jobs ---\n{}", lines.join("\n")))?;
        }
        if let Some(DetectedProject { decisions, dockerfile, .. }) = &summary.detected {
            console
                .screen
                .print(&format!("\n# --- what was detected ---\n{}", render_decisions(decisions)))?;
            let lines: Vec<String> = dockerfile.lines().map(escape).collect();
            console.screen.print(&format!("\n# --- the generated Dockerfile ---\n{}", lines.join("\n")))?;
        }
        if let Some(plan) = &plan {
            let lines: Vec<String> = plan::render(plan).lines().map(|line| format!("# {line}")).collect();
            console.screen.print(&format!("\n# --- what the cluster would do ---\n{}", lines.join("\n")))?;
        }
    }
    console.screen.note("This was a dry run; nothing was changed.");
    refusal.map_or(Ok(Code::Success), Err)
}

/// Returns the next due times of each job, converted by `format`.
fn next_runs<T>(spec: &Spec, format: impl Fn(&Schedule, u64) -> T) -> BTreeMap<&str, Vec<T>> {
    let jobs = spec.jobs.iter().filter_map(|(name, job)| {
        let schedule = Schedule::parse(&job.schedule.expression, &job.schedule.timezone).ok()?;
        let times = schedule.times_after(timeline::now_ms()).take(DUE_TIME_COUNT);
        Some((name.as_str(), times.map(|time| format(&schedule, time)).collect()))
    });
    jobs.collect()
}

/// Formats each decision as a comment line: its subject, its value and, in parentheses, the reason.
fn render_decisions(decisions: &[Decision]) -> String {
    let width = decisions.iter().map(|decision| decision.subject.len()).max().unwrap_or_default();
    let line = |Decision { subject, value, reason }: &Decision| {
        escape(&format!("# {subject:width$}  {value}  ({reason})"))
    };
    decisions.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Describes the bundle, source or image that would be deployed.
struct SourceSummary {
    /// The JSON key and text label: `bundle`, `source` or `image`.
    key: &'static str,
    json: Value,
    description: String,
    detected: Option<DetectedProject>,
    /// The source to request a plan for. `None` if the image could not be resolved.
    source: Option<Source>,
}

async fn describe_image(console: &mut Console, reference: &str) -> Result<SourceSummary, Failure> {
    let result = match console.client() {
        Ok(client) => image::look_up_image(&client, reference).await,
        Err(failure) => Err(failure),
    };
    let mut source = None;
    let (json, description) = match result {
        Ok(response) => {
            if !response.warning.is_empty() {
                console.screen.warn(&escape(&response.warning));
            }
            let (id, node) = (response.id.clone(), NodeId(response.node));
            source = Some(Source::Image { reference: reference.to_owned(), id, node });
            let image_json = json!({ "reference": reference, "id": response.id, "node": response.node_name });
            (
                image_json,
                format!(
                    "{reference} resolves to {} on {}",
                    escape(&response.id),
                    escape(&response.node_name)
                ),
            )
        }
        Err(failure) if failure.code == Code::Usage => return Err(failure),
        Err(failure) => {
            console.screen.warn(&format!("the image could not be looked up: {}", failure.message));
            (json!({ "reference": reference, "id": null, "node": null }), reference.to_owned())
        }
    };
    Ok(SourceSummary { key: "image", json, description, detected: None, source })
}

async fn describe_directory(console: &mut Console, job: &mut DeployJob) -> Result<SourceSummary, Failure> {
    let runtimes = match console.client() {
        Ok(client) => runtimes::detect(&client).await,
        Err(failure) => Err(failure),
    };
    let runtimes = runtimes.unwrap_or_else(|failure| {
        console.screen.warn(&format!(
            "could not check whether the cluster runs containers, so the real deployment may differ: {}",
            failure.message
        ));
        AvailableRuntimes::Unknown
    });
    // Skip further requests if the cluster did not respond.
    let client = console.client().ok().filter(|_| runtimes != AvailableRuntimes::Unknown);
    let build_plan = job.build_plan(runtimes)?;
    let unmet_needs =
        warnings::warn_before_build(&mut console.screen, client.as_ref(), job, &build_plan).await;
    let bundle = pack(&mut console.screen, job, &build_plan).await?;
    let source = Some(build_plan.source(&bundle, &job.file.build));
    let bundle_summary = format!("sha256 {} ({} bytes, {} files)", bundle.digest, bundle.bytes, bundle.files);
    let mut json = json!({ "digest": bundle.digest, "bytes": bundle.bytes, "files": bundle.files, "unmet_needs": unmet_needs });
    json["left_out"] = left_out::to_json(&bundle);
    left_out::print_git_ignored(&mut console.screen, job);
    Ok(match build_plan {
        BuildPlan::Bundle => {
            SourceSummary { key: "bundle", json, description: bundle_summary, detected: None, source }
        }
        BuildPlan::Image { dockerfile, generated, .. } => {
            json["dockerfile"] = json!(dockerfile);
            json["detected"] = json!(generated.as_ref().map(|detected| &detected.summary));
            json["decisions"] = json!(generated.as_ref().map(|detected| &detected.decisions));
            json["written"] = json!(generated.as_ref().map(|detected| &detected.dockerfile));
            let description = format!("{bundle_summary}, built with {}", escape(&dockerfile));
            SourceSummary { key: "source", json, description, detected: generated, source }
        }
    })
}
