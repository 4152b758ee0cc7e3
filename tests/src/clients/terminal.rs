//! A pseudo-terminal in which a command runs, as it does for a person at a keyboard.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

use crate::error::{Context, Result};
use crate::wait;

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct Terminal {
    keyboard: File,
    child: Child,
    screen: Arc<Mutex<Vec<u8>>>,
    reader: Option<JoinHandle<()>>,
}

/// How a command has left its terminal.
#[derive(Debug)]
pub struct TerminalOutput {
    /// `None` if a signal has killed the command.
    pub code: Option<i32>,
    /// Everything that was printed or echoed.
    pub screen: String,
    /// Whether the terminal echoes keys, edits lines and handles Ctrl-C, as it did at first.
    pub is_restored: bool,
}

impl Terminal {
    /// Starts `command` with a new terminal as its controlling terminal and its standard streams.
    ///
    /// # Errors
    /// Fails if no terminal can be opened, or the command cannot start.
    pub fn start(command: &Command) -> Result<Self> {
        let open = || -> std::io::Result<_> {
            let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
            let master = openpt(flags)?;
            grantpt(&master)?;
            unlockpt(&master)?;
            Ok((ioctl_tiocgptpeer(&master, flags)?, File::from(master)))
        };
        let (slave, keyboard) = open()?;
        let mut session = Command::new("setsid");
        session.args(["--ctty", "--wait"]).arg(command.get_program()).args(command.get_args()).env_clear();
        session.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        session.current_dir(command.get_current_dir().unwrap_or(".".as_ref()));
        session.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
        let child = session.spawn().context("setsid")?;
        let screen = Arc::new(Mutex::new(Vec::new()));
        let (mut display, shown) = (keyboard.try_clone()?, Arc::clone(&screen));
        let reader = thread::spawn(move || {
            let mut buffer = [0; 4_096];
            while let Ok(len @ 1..) = display.read(&mut buffer) {
                shown.lock().extend_from_slice(&buffer[..len]);
            }
        });
        Ok(Self { keyboard, child, screen, reader: Some(reader) })
    }

    /// Waits until the screen shows `prompt`, types or pastes `keys`, and waits for the command to exit.
    ///
    /// # Errors
    /// Fails if the prompt does not appear, or the command does not exit.
    pub fn answer(mut self, prompt: &str, keys: &str) -> Result<TerminalOutput> {
        wait::until(prompt, TIMEOUT, || self.text().contains(prompt)).context(self.text())?;
        self.keyboard.write_all(keys.as_bytes())?;
        let status = wait::find("the command to exit", TIMEOUT, || self.child.try_wait().ok().flatten());
        let code = status.context(self.text())?.code();
        drop(self.reader.take().map(JoinHandle::join));
        let modes = tcgetattr(&self.keyboard).map_err(std::io::Error::from)?.local_modes;
        let is_restored = modes.contains(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        Ok(TerminalOutput { code, screen: self.text(), is_restored })
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock()).into_owned()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
