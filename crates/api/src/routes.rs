//! The router for a node's single API port: gRPC, the HTTP API, the dashboard and metrics.

use temps_wire::MAX_MESSAGE_BYTES;
use temps_wire::proto::join_server::JoinServer;
use temps_wire::proto::login_server::LoginServer;
use temps_wire::proto::peer_server::PeerServer;
use temps_wire::proto::temps_server::TempsServer;
use tonic::service::Routes;

use crate::context::ApiContext;
use crate::peer::PeerService;
use crate::scrape::scrape;

/// Returns all HTTP and gRPC routes of a node. Pass them to [`crate::guard`], which adds the credential
/// check.
#[must_use]
pub fn routes(context: ApiContext) -> Routes {
    let peer_server = PeerServer::new(PeerService::new(context.clone()))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let temps_server = TempsServer::new(context.clone()).max_encoding_message_size(MAX_MESSAGE_BYTES);
    let services = Routes::new(temps_server)
        .add_service(peer_server)
        .add_service(JoinServer::new(context.clone()))
        .add_service(LoginServer::new(context.clone()));
    let http_routes = axum::Router::new()
        .route("/metrics", axum::routing::get(scrape))
        .merge(crate::http::routes())
        .merge(crate::dashboard::routes(&context));
    let router = services.into_axum_router().merge(http_routes.with_state(context));
    Routes::from(router.layer(axum::middleware::from_fn(crate::dashboard::html_not_found)))
}
