//! Prepares the source of a deployment: packs and uploads a directory, or resolves an image.

mod delta;
pub mod image;
pub mod left_out;
mod upload;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use temps_core::text;
use temps_project::build_plan::BuildPlan;
use temps_project::bundle::{self, Bundle, BundleError};
use temps_project::{DetectedProject, context};
use temps_wire::client::{Api, Client};
use temps_wire::proto::HasBundleRequest;

use crate::exit::Failure;
use crate::job::DeployJob;
use crate::screen::{Screen, escape};

/// Uploads the bundle unless the cluster already stores it.
pub(crate) async fn send(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    build_plan: &BuildPlan,
    bundle: Bundle,
) -> Result<(), Failure> {
    let kind = match build_plan {
        BuildPlan::Bundle => "bundle",
        BuildPlan::Image { .. } => "source",
    };
    let bytes = bundle.bytes;
    if client.send(&HasBundleRequest { digest: bundle.digest.clone() }, Api::has_bundle).await?.stored {
        screen.note(&format!("The cluster already has this {kind} ({})", text::bytes(bytes)));
    } else {
        let (nodes, size) = match delta::upload(client, &job.project, &bundle, screen).await? {
            Some(sent) => (sent.nodes, format!("{} of {}", text::bytes(sent.bytes), text::bytes(bytes))),
            None => (upload::upload(client, bundle, screen).await?, text::bytes(bytes)),
        };
        let (initial, rest) = kind.split_at(1);
        let (label, nodes) = (initial.to_uppercase() + rest, escape(&nodes.join(", ")));
        screen.note(&format!("{label} sent ({size}), stored on {nodes}"));
    }
    Ok(())
}

pub async fn pack(
    screen: &mut Screen,
    job: &mut DeployJob,
    build_plan: &BuildPlan,
) -> Result<Bundle, Failure> {
    let directory = job.directory.clone();
    report_generated_dockerfile(screen, job, build_plan);
    let mut plan = build_plan.pack_plan(&directory, &job.file.build).map_err(to_failure)?;
    let path = job.file.spec.origin.as_ref().and_then(|origin| origin.directory.as_ref());
    if let Some(root) = path.and_then(|path| context::path_in_repository(path, &job.file.build)) {
        plan = plan.watching(root, &job.file.push.paths);
    }
    // The thread stops when the counters are dropped, because nobody waits for the bundle then.
    let counters = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let weak_counters = Arc::downgrade(&counters);
    let pack_task = tokio::task::spawn_blocking(move || {
        bundle::pack(&directory, &plan, |bytes_done, bytes_total| {
            let Some(counters) = weak_counters.upgrade() else { return ControlFlow::Break(()) };
            let [done, total] = &*counters;
            done.store(bytes_done, Ordering::Relaxed);
            total.store(bytes_total, Ordering::Relaxed);
            ControlFlow::Continue(())
        })
    });
    let [done, total] = &*counters;
    let bundle =
        upload::with_progress_bar(screen, "Packing", done, total, pack_task).await.map_err(Failure::other)?;
    let bundle = bundle.map_err(to_failure)?;
    left_out::record(screen, job, &bundle);
    if let Some(origin) = &mut job.file.spec.origin {
        origin.watched_files.clone_from(&bundle.watched_files);
    }
    let files = if bundle.files == 1 { "1 file".to_owned() } else { format!("{} files", bundle.files) };
    screen.note(&format!("Packed {files} ({})", text::bytes(bundle.bytes)));
    Ok(bundle)
}

/// If a Dockerfile was generated, prints a summary of the detected project and any warnings.
fn report_generated_dockerfile(screen: &mut Screen, job: &DeployJob, build_plan: &BuildPlan) {
    let BuildPlan::Image {
        generated: Some(DetectedProject { summary, notes, health_path, concurrency, .. }),
        ..
    } = build_plan
    else {
        return;
    };
    let message = match job.file.build.builder {
        Some(_) => "Generated a Dockerfile, because `builder` is set in [build]",
        None => "There is no Dockerfile, so one was generated",
    };
    screen.note(&format!("{message} ({})", escape(summary)));
    if let Some(path) = health_path {
        screen
            .note(&format!("Health checks request {}; to change that, set `path` in [health]", escape(path)));
    }
    if let Some(count) = concurrency {
        screen.note(&format!(
            "Each instance gets {count} requests at a time; to change that, set `concurrency` of its process"
        ));
    }
    for note in notes {
        screen.warn(&escape(note));
    }
}

/// Converts a bundle error, escaping control characters in untrusted file names.
fn to_failure(error: BundleError) -> Failure {
    let message = escape(&error.to_string());
    match error {
        BundleError::Write { .. } => Failure::other(message),
        _ => Failure::usage(message),
    }
}
