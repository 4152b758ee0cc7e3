//! Code that only the replay of old log formats needs.
//!
//! None of it may change or be removed, because every version of Temps must open the data of all earlier
//! versions. Callers check the [`LogFormat`](crate::version::LogFormat) before they call this code.

mod backoff;
pub(crate) mod defaults;
mod domains;
pub(crate) mod evidence;
mod upgrade;
