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

    /// Returns the route in `table`, whose sequence number is `seq`.
    pub(crate) fn route<'t>(&self, table: &'t CompiledTable, seq: u64) -> Option<&'t Route> {
        let position = match self.found.get() {
            Some((searched_seq, position)) if searched_seq == seq => position,
            Some(_) | None => table.hosts.find(self.host, self.path),
        };
        self.found.set(Some((seq, position)));
        let RoutePosition { environment, index } = position?;
        table.routes(environment).get(index)
    }
}
