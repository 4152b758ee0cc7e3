//! Handles `--image`. The reference is resolved to an image ID once, so the deployment is not affected if the
//! tag moves.

use temps_core::model::{NodeId, Source};
use temps_wire::client::{Api, Client};
use temps_wire::proto::{ResolveImageRequest, ResolveImageResponse};

use crate::exit::Failure;
use crate::job::DeployJob;
use crate::screen::{Screen, escape};

const MAX_REFERENCE_LEN: usize = 512;

/// Asks the cluster to resolve `reference` to an image ID.
pub async fn look_up_image(client: &Client, reference: &str) -> Result<ResolveImageResponse, Failure> {
    validate_reference(reference)?;
    // A node prefers its own image, and other nodes may have an older one with the same tag.
    let client = client.clone().in_order();
    Ok(client.send(&ResolveImageRequest { reference: reference.to_owned() }, Api::resolve_image).await?)
}

/// Resolves `reference` to a deployment source and prints the image ID.
pub(crate) async fn resolve(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    reference: &str,
) -> Result<Source, Failure> {
    let response = look_up_image(client, reference).await?;
    if !response.warning.is_empty() {
        screen.warn(&escape(&response.warning));
        if job.rebuild {
            return Err(Failure::other("nothing was deployed, because --rebuild needs the registry's image")
                .help("to deploy the node's local image, omit --rebuild"));
        }
    }
    screen.note(&format!(
        "{reference} resolves to {} on {}",
        escape(&response.id),
        escape(&response.node_name)
    ));
    Ok(Source::Image { reference: reference.to_owned(), id: response.id, node: NodeId(response.node) })
}

fn validate_reference(reference: &str) -> Result<(), Failure> {
    let is_well_formed = reference.bytes().all(|b| b.is_ascii_graphic()) && !reference.starts_with('-');
    if reference.is_empty() || reference.len() > MAX_REFERENCE_LEN || !is_well_formed {
        return Err(Failure::usage(format!("\"{}\" is not a valid image name", escape(reference)))
            .help("for example: --image registry.example.com/my-app:1.2"));
    }
    Ok(())
}
