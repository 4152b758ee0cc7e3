//! Terminal size and raw mode.

#[cfg_attr(unix, path = "terminal/unix.rs")]
#[cfg_attr(windows, path = "terminal/windows.rs")]
mod system;

use std::io;

use parking_lot::Mutex;

pub use system::{ResizeEvents, enable_escape_codes};

/// Columns and rows to assume if the terminal does not report its size.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

/// The mode to restore, while the terminal is in raw mode.
static ORIGINAL_MODE: Mutex<Option<system::Mode>> = Mutex::new(None);

/// Returns the terminal size as columns and rows.
pub fn terminal_size() -> (u16, u16) {
    system::size().filter(|(columns, rows)| *columns > 0 && *rows > 0).unwrap_or(DEFAULT_SIZE)
}

/// Keeps the terminal in raw mode until dropped: input is not echoed, and Ctrl-C does not interrupt this
/// process.
pub struct RawModeGuard(());

impl RawModeGuard {
    /// # Errors
    /// Fails if stdin is not a terminal.
    pub fn enter() -> io::Result<Self> {
        let original_mode = system::enter_raw_mode()?;
        ORIGINAL_MODE.lock().get_or_insert(original_mode);
        Ok(Self(()))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        leave_raw_mode();
    }
}

/// Restores the terminal if it is in raw mode. Call this before an exit that does not run destructors.
pub fn leave_raw_mode() {
    if let Some(mode) = ORIGINAL_MODE.lock().take() {
        // This only fails if the terminal has been closed.
        let _ = system::set_mode(&mode);
    }
}
