//! One test for each run of a driver, which is a script or program that tests Temps from outside. This puts
//! them in the same list and report as all other tests.

mod benchmarks;
mod chaos;
mod client;
mod compose;
mod databases;
mod demo;
mod driver;
mod engines;
mod frameworks;
mod installation;
mod kernel;
mod openapi;
mod packages;
mod projects;
mod proxies;
mod released;
mod schema;
mod servers;
mod traffic;
