//! Records the edge's most recent write error for each file. The edge keeps serving despite these errors, and
//! the server on the same node reports them.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;

static ERRORS: Mutex<BTreeMap<&str, String>> = Mutex::new(BTreeMap::new());

/// Records the result of a write, and returns it. `file` is a noun phrase, such as "the access log".
pub(crate) fn record<T>(file: &'static str, result: io::Result<T>) -> io::Result<T> {
    let mut errors = ERRORS.lock();
    match &result {
        Ok(_) => errors.remove(file),
        Err(error) => errors.insert(file, format!("the edge could not write {file}: {error}")),
    };
    result
}

pub(crate) fn describe() -> Option<String> {
    let errors = ERRORS.lock();
    errors.values().cloned().reduce(|all, error| format!("{all}; {error}"))
}
