//! What a load balancer is told that asks whether this edge serves.
//!
//! It asks at an address of the node, or under any name that no application has. A host of an application has all of its
//! paths, this one included.

use http::{Request, Version};

use crate::client::answer::Why;
use crate::client::requested_host::{Asked, Refusal};
use crate::process::worker::Worker;

const PATH: &str = "/.well-known/temps/health";

/// The answer, where that is what a request asks.
pub(crate) fn asked<B>(worker: &Worker, request: &Request<B>, asked: &Result<Asked, Refusal>) -> Option<Why> {
    if request.uri().path() != PATH {
        return None;
    }
    match asked {
        Ok(asked) if worker.knows(asked.name()) => return None,
        Ok(_) => {}
        // Some checks are made in HTTP/1.0, which needs no host.
        Err(Refusal::NoHost) if request.version() == Version::HTTP_10 => {}
        Err(_) => return None,
    }
    if worker.leaving.get() {
        return Some(Why::Leaving);
    }
    Some(match worker.table(|table| table.out_of_service || table.is_isolated()) {
        None => Why::NotReady,
        Some(true) => Why::OutOfService,
        Some(false) => Why::Serving,
    })
}
