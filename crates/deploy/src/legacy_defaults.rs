//! Asks the cluster whether an environment uses the current default settings or the
//! [legacy defaults](temps_core::legacy_defaults).

use temps_core::legacy_defaults::Target;
use temps_core::version::LogFormat;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{GetDefaultsRequest, GetDefaultsResponse};

use crate::connection::fetch_nodes;
use crate::exit::Failure;

pub async fn fetch(client: &Client, target: Target<'_>) -> Result<GetDefaultsResponse, Failure> {
    let request = GetDefaultsRequest {
        project: target.project.to_owned(),
        environment: target.environment.to_owned(),
        preview: target.is_preview,
    };
    match client.send(&request, Api::get_defaults).await {
        Ok(response) => Ok(response),
        // Nodes before 0.16 lack this API call, so infer the defaults from the nodes' versions. Treat an
        // empty version as 0.7, because 0.7 nodes hide their version from project-scoped tokens.
        Err(ClientError::Unsupported { .. }) => {
            let nodes = fetch_nodes(client).await?;
            let legacy = nodes.iter().any(|node| {
                node.version.is_empty() || !LogFormat::of_program(&node.version).is_newer_than_0_7()
            });
            Ok(GetDefaultsResponse { legacy, ..GetDefaultsResponse::default() })
        }
        Err(
            error @ (ClientError::Unreachable { .. }
            | ClientError::NoQuorum { .. }
            | ClientError::Unauthenticated { .. }),
        ) => Err(error.into()),
        // Ignore other errors, such as a missing permission or an invalid name. The caller's next request
        // fails for the same reason, with a more precise error.
        Err(_) => Ok(GetDefaultsResponse::default()),
    }
}
