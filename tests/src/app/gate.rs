//! Pauses instances of the sample application at a point in their lifecycle, so that a fault hits a known
//! phase.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

use super::App;
use crate::cluster::{Cluster, DEPLOY_TIMEOUT};
use crate::error::Result;
use crate::wait;

/// A listener that instances connect to at each [`Point`]. They continue when it closes the connection.
#[derive(Debug)]
pub struct Gate {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// Before `hello migrate` exits.
    Command,
    /// Before the first response to a health check.
    Health,
    /// Before the response to `GET /held`.
    Request,
    /// Between SIGTERM and the exit.
    Stop,
}

#[derive(Debug, Default)]
struct State {
    /// The version and the point to hold, as a prefix of the line that an instance sends.
    prefix: Option<String>,
    /// Number of instances that pass before any is held.
    passes: usize,
    /// The line of each instance that has arrived, in order.
    arrivals: Vec<String>,
    /// The held connections, with their index in `arrivals`.
    held: Vec<(usize, TcpStream)>,
}

impl Gate {
    /// Starts a gate that holds nothing yet.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let listener = TcpListener::bind((cluster.host_ip(), 0))?;
        let gate = Self { address: listener.local_addr()?, state: Arc::default() };
        let state = Arc::downgrade(&gate.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
                let state = state.clone();
                std::thread::spawn(move || {
                    let line = BufReader::new(&stream).lines().next();
                    if let (Some(Ok(line)), Some(state)) = (line, state.upgrade()) {
                        state.lock().arrive(line, stream);
                    }
                });
            }
        });
        Ok(gate)
    }

    /// Returns [`App::quick`], attached to this gate.
    pub fn app(&self, version: &str) -> Result<App> {
        self.attach(App::quick(version)?)
    }

    /// Makes `app` use this gate, and raises the timeouts that would end a hold.
    pub fn attach(&self, app: App) -> Result<App> {
        let app = app.set("health.timeout", "1m")?;
        ["deploy.drain_timeout", "deploy.stop_grace", "deploy.deadline"]
            .into_iter()
            .try_fold(app.env("GATE", &self.address.to_string())?, |app, key| app.set(key, "10m"))
    }

    /// Holds the instances of `version` that reach `point` from now on, and releases those held so far.
    pub fn hold(&self, version: &str, point: Point) {
        let point = format!("{point:?}").to_lowercase();
        *self.state.lock() = State { prefix: Some(format!("{version} {point} ")), ..State::default() };
    }

    /// Lets one more instance pass: the first that is held, or else the next to arrive.
    pub fn pass_one(&self) {
        let state = &mut *self.state.lock();
        state.passes += 1;
        state.held.retain(|(index, _)| *index >= state.passes);
    }

    pub fn release(&self) {
        *self.state.lock() = State::default();
    }

    #[must_use]
    pub fn held_instances(&self) -> usize {
        let state = self.state.lock();
        state.arrivals.len().saturating_sub(state.passes)
    }

    /// Waits until an instance is held.
    pub fn await_held(&self) -> Result {
        wait::until("an instance to reach the gate", DEPLOY_TIMEOUT, || self.held_instances() > 0)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // Drop the state and wake the listener's thread, which then exits.
        self.state = Arc::default();
        let _ = TcpStream::connect_timeout(&self.address, std::time::Duration::from_secs(1));
    }
}

impl State {
    fn arrive(&mut self, line: String, stream: TcpStream) {
        if !self.prefix.as_ref().is_some_and(|prefix| line.starts_with(prefix)) {
            return;
        }
        let index = self.arrivals.iter().position(|known| *known == line).unwrap_or(self.arrivals.len());
        if index == self.arrivals.len() {
            self.arrivals.push(line);
        }
        if index >= self.passes {
            self.held.push((index, stream));
        }
    }
}
