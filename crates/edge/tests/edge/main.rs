//! Integration tests that run edges on real sockets, between raw clients and scripted applications.

#[cfg(test)]
mod access;
#[cfg(test)]
mod assets;
#[cfg(test)]
mod blackhole;
#[cfg(test)]
mod broken_link;
#[cfg(test)]
mod browsers;
#[cfg(test)]
mod closing;
#[cfg(test)]
mod completion;
#[cfg(test)]
mod corpus;
#[cfg(test)]
mod counts;
#[cfg(test)]
mod disk;
#[cfg(test)]
mod downloads;
#[cfg(test)]
mod drain_timeout;
#[cfg(test)]
mod ejection;
#[cfg(test)]
mod event_streams;
#[cfg(test)]
mod fatal_requests;
#[cfg(test)]
mod floods;
#[cfg(test)]
mod forwarded_headers;
#[cfg(test)]
mod forwarding;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod grpc;
#[cfg(test)]
mod guards;
mod guesses;
#[cfg(test)]
mod health;
#[cfg(test)]
mod hedging;
#[cfg(test)]
mod hosts;
#[cfg(test)]
mod http2;
#[cfg(test)]
mod https;
#[cfg(test)]
mod instance_exit;
#[cfg(test)]
mod limits;
#[cfg(test)]
mod link;
#[cfg(test)]
mod locality;
#[cfg(test)]
mod logins;
#[cfg(test)]
mod maintenance;
#[cfg(test)]
mod multiplex;
#[cfg(test)]
mod outcomes;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod proxy_protocol;
#[cfg(test)]
mod queueing;
#[cfg(test)]
mod request_bodies;
#[cfg(test)]
mod request_ids;
#[cfg(test)]
mod request_reports;
#[cfg(test)]
mod responses;
#[cfg(test)]
mod retries;
mod route_options;
#[cfg(test)]
mod slow_clients;
#[cfg(test)]
mod smuggling;
#[cfg(test)]
mod stale;
#[cfg(test)]
mod streams;
#[cfg(test)]
mod support;
#[cfg(test)]
mod swap;
#[cfg(test)]
mod takeover;
#[cfg(test)]
mod tolerance;
#[cfg(test)]
mod truncation;
#[cfg(test)]
mod unread_body;
#[cfg(test)]
mod webhooks;
#[cfg(test)]
mod write_order;
