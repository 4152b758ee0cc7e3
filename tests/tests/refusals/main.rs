//! Refused commands, requests, sign-ins and joins, with their exit codes and messages.
//!
//! No case depends on the runtime, so all run on processes only.

mod anonymous;
mod api;
mod audit;
mod commands;
mod joining;
mod login;
mod oversized;
mod references;
mod second_factor;
mod startup;
