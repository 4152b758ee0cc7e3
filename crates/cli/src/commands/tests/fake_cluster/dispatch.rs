//! Routes gRPC calls to the handlers of [`FakeNode`].
//!
//! An operation without a handler returns an empty message. The call is recorded unless the operation is
//! read-only. A new operation therefore needs a handler only if a test depends on its request or response.

use std::future::ready;

use axum::extract::Request;
use axum::http::Response;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::{FakeNode, Reply};

pub(super) async fn dispatch(node: FakeNode, request: Request) -> Response<Body> {
    let operation = to_snake_case(request.uri().path().rsplit('/').next().unwrap());
    macro_rules! handlers {
        ($($kind:ident: $($name:ident),*;)*) => {
            match operation.as_str() {
                $($(stringify!($name) => {
                    let handler = service_fn(|request| ready(node.$name(request)));
                    Box::pin(Grpc::new(ProstCodec::default()).$kind(handler, request)).await
                })*)*
                "put_bundle" => {
                    let handler = service_fn(|request| node.put_bundle(request));
                    Grpc::new(ProstCodec::default()).client_streaming(handler, request).await
                }
                _ => {
                    let handler = service_fn(|request| ready(empty_response(&node, &operation, &request)));
                    Grpc::new(ProstCodec::default()).unary(handler, request).await
                }
            }
        };
    }
    handlers! {
        unary:
            add_backup_place, add_domain, add_notification, add_person, cancel, cluster_status,
            connect_repository, cordon_node, create_join_token, create_setup_code, create_token, deploy,
            drain_node, explain_instance, get_defaults, get_deployment, get_history, get_metrics, get_node,
            get_node_usage, get_settings, get_usage, has_bundle, list_assets, list_audit, list_backup_places,
            list_deployments, list_domains, list_nodes, list_notifications, list_people, list_previews,
            list_projects, list_registries, list_repositories, list_secrets, list_tokens, list_variables,
            pause, preview_deployment, promote, purge_assets, redeploy, remove_domain, remove_environment,
            remove_node, remove_notification, remove_person, remove_project, reset_scale, resolve_image,
            restart, resume, revoke_token, rollback, rotate_ca, scale, set_acme, set_maintenance, set_person,
            set_recovery_key, set_registry, set_secrets, set_settings, set_variables, show_ca,
            start_environment, status, stop_environment, test_notification, uncordon_node, verify_domain,
            who_am_i;
        server_streaming:
            build_log, logs, save_backup, watch_deployment;
        streaming:
            push, run_command;
    }
}

/// Handles any operation with an empty message. This works because every protobuf message decodes as `()`,
/// and an encoded `()` decodes as the default value of any message.
fn empty_response(node: &FakeNode, operation: &str, request: &tonic::Request<()>) -> Reply<()> {
    if ["get_", "list_", "compare_"].iter().any(|verb| operation.starts_with(verb)) {
        drop(node.authorize(request)?);
    } else {
        drop(node.record_call(operation.to_owned().leak(), request)?);
    }
    Ok(tonic::Response::new(()))
}

fn to_snake_case(name: &str) -> String {
    let mut snake_case_name = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake_case_name.is_empty() {
            snake_case_name.push('_');
        }
        snake_case_name.push(letter.to_ascii_lowercase());
    }
    snake_case_name
}
