//! The health check endpoint for load balancers.
//!
//! It is served on the node's IP addresses and on any host name that no application uses. On an application's
//! host name, the health check path goes to the application like any other path.

use http::{Request, Version};

use super::local_reply::LocalReply;
use crate::client::requests::requested_host::{Refusal, RequestedHost};
use crate::routing::table::CompiledTable;
use crate::worker::Worker;

const HEALTH_PATH: &str = "/.well-known/temps/health";

/// Returns the reply if the request is a health check.
pub(crate) fn health_check_reply<B>(
    worker: &Worker,
    request: &Request<B>,
    requested_host: &Result<RequestedHost, Refusal>,
) -> Option<LocalReply> {
    if request.uri().path() != HEALTH_PATH {
        return None;
    }
    match requested_host {
        Ok(host) if worker.has_host(host.name()) => return None,
        Ok(_) => {}
        // Some load balancers check with HTTP/1.0, which needs no `Host` header.
        Err(Refusal::NoHost) if request.version() == Version::HTTP_10 => {}
        Err(_) => return None,
    }
    if worker.shutting_down.get() {
        return Some(LocalReply::Stopping);
    }
    if worker.with_table(CompiledTable::is_outdated) == Some(true) {
        return Some(LocalReply::Outdated);
    }
    Some(match worker.with_table(|table| table.out_of_service || table.is_isolated()) {
        None => LocalReply::NotReady,
        Some(true) => LocalReply::OutOfService,
        Some(false) => LocalReply::Serving,
    })
}
