//! Tests that pages keep working in a real browser while releases change. `scripts/frameworks-test` checks
//! the same with real frameworks.

mod balancer;
mod site;
mod skew;
