//! Finds a request's route once, and again only if the routing table changes while the request waits.

use std::cell::Cell;

use super::hosts::RoutePosition;
use super::table::{CompiledTable, Route};

/// The host name and path by which a request is routed.
#[derive(Debug)]
pub(crate) struct RouteLookup<'a> {
    pub(crate) host: &'a str,
    pub(crate) path: &'a str,
    /// The sequence number of the table that was last searched, and the result.
    found: Cell<Option<(u64, Option<RoutePosition>)>>,
}

impl<'a> RouteLookup<'a> {
    pub(crate) fn new(host: &'a str, path: &'a str) -> Self {
        Self { host, path, found: Cell::new(None) }
    }

    pub(crate) fn route<'t>(&self, table: &'t CompiledTable) -> Option<&'t Route> {
        let position = match self.found.get() {
            Some((seq, position)) if seq == table.seq => position,
            Some(_) | None => table.hosts.find(self.host, self.path),
        };
        self.found.set(Some((table.seq, position)));
        let RoutePosition { environment, index } = position?;
        table.routes(environment).get(index)
    }
}
