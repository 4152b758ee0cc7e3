//! Tests that pages keep working in a real browser while releases change. `tests/frameworks/run` checks
//! the same with real frameworks.

mod balancer;
mod site;
mod skew;
