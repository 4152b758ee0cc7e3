//! Images between a real engine and the store. Where no engine answers, each test says that it is skipped.

mod build;
mod context;
mod find;
mod next;
mod support;
mod travel;
