//! Connections of one worker to one instance: of one start of it, at one address.
//!
//! An instance that ends may take the other end of its connections with it, so that what is sent there vanishes
//! and nothing ever comes back. Such connections end by what the table says, and not by what the network does.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::task::AbortHandle;
use tracing::warn;

use crate::client::connections::Ticks;
use crate::http1::exchange::Link;
use crate::routing::outlier::Failure;
use crate::routing::table::Instance;
use crate::upstream::changing::{Changing, handshake};
use crate::upstream::multiplex::Connections;

/// How long a connection is kept idle. Common servers close theirs after 5 s or more idle seconds;
/// a request that can be repeated bears losing that race.
pub(crate) const KEEP: Duration = Duration::from_secs(15);

/// How long a connection may have been idle for a request that cannot be repeated: shorter than the
/// keep-alive time of any common server, so that none closes it just then.
pub(crate) const KEEP_FOR_ONCE: Duration = Duration::from_secs(1);

/// How long one try to connect to an instance of this node may take, and how often it is tried. Where a first
/// packet was lost, the kernel would repeat it only after a second.
const CONNECT: Duration = Duration::from_millis(450);
const TRIES: usize = 2;

/// A listener may outlive other connections of an instance that ends by a moment. Then whoever connects is dropped within
/// this time.
const DROPPED: Duration = Duration::from_millis(100);

/// How long the end of an answer may take to arrive after its instance has ended: it is on its way, or never comes.
const LAST_WORDS: Duration = Duration::from_secs(3);

/// When silence on a connection becomes suspicious, how often the other end is then asked, and how many times.
const SILENCE: Duration = Duration::from_secs(15);
const ASK: Duration = Duration::from_secs(5);
const ASKED: u32 = 3;

/// Why no answer comes from an instance that has ended.
pub(crate) const ENDED: &str = "it has ended";

/// A connection that ends with its instance.
pub(crate) trait Ends: fmt::Debug {
    /// Whether the head of an answer has come, and its end has not.
    fn is_answering(&self) -> bool;

    /// Ends it, and what is under way on it.
    fn cut(&self);
}

/// The task that carries the bytes of a connection to an instance.
#[derive(Debug)]
pub(crate) struct Line {
    answering: Cell<bool>,
    task: RefCell<AbortHandle>,
}

impl Ends for Line {
    fn is_answering(&self) -> bool {
        self.answering.get()
    }

    fn cut(&self) {
        self.task.borrow().abort();
    }
}

impl Line {
    pub(crate) fn new(task: AbortHandle) -> Self {
        Self { answering: Cell::new(false), task: RefCell::new(task) }
    }

    pub(crate) fn answer_begins(&self) {
        self.answering.set(true);
    }

    /// A tunnel took the place of HTTP.
    pub(crate) fn carried_by(&self, task: AbortHandle) {
        *self.task.borrow_mut() = task;
    }
}

/// What an answer comes on.
#[derive(Debug)]
pub(crate) enum Carrier {
    Kept(Kept),
    Changing(Changing),
}

impl Carrier {
    /// The exchange is over on both sides: the connection can carry another.
    pub(crate) fn put_back(self) {
        if let Self::Kept(Kept { link, pool, .. }) = self
            && !pool.is_withdrawn()
            && link.ends_answer()
        {
            let idle = Idle { link, since: pool.ticks.now() };
            pool.idle.borrow_mut().push(idle);
        }
    }

    /// The task that carries it, where its protocol changes.
    pub(crate) fn line(&self) -> Option<&Rc<Line>> {
        if let Self::Changing(changing) = self { Some(&changing.line) } else { None }
    }
}

/// A connection that carries one exchange after another.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) link: Rc<Link>,
    pool: Rc<Pool>,
    /// It was idle for so long that the instance may be closing it just now.
    pub(crate) rested: bool,
}

#[derive(Debug)]
struct Idle {
    link: Rc<Link>,
    since: u32,
}

/// Connections of one worker to one instance.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) instance: Arc<Instance>,
    pub(crate) worker: usize,
    pub(crate) ticks: Ticks,
    idle: RefCell<Vec<Idle>>,
    /// Where it speaks HTTP/2.
    pub(crate) many: Connections,
    /// All that are open.
    lines: RefCell<Vec<Weak<dyn Ends>>>,
    ended: Cell<bool>,
    /// Stops those who are just connecting.
    end: Notify,
}

impl Pool {
    pub(crate) fn new(instance: Arc<Instance>, worker: usize, ticks: Ticks) -> Self {
        Self {
            instance,
            worker,
            ticks,
            idle: RefCell::default(),
            many: Connections::default(),
            lines: RefCell::default(),
            ended: Cell::new(false),
            end: Notify::new(),
        }
    }

    /// The connection used last, if it is young enough for the request.
    pub(crate) fn reuse(self: &Rc<Self>, repeatable: bool) -> Option<Kept> {
        let limit = Ticks::count(if repeatable { KEEP } else { KEEP_FOR_ONCE });
        let now = self.ticks.now();
        let mut idle = self.idle.borrow_mut();
        // A connection whose last exchange is not wholly over yet is left for later.
        let mut at = idle.len();
        while at > 0 {
            at -= 1;
            let candidate = &idle[at];
            if !candidate.link.is_open() {
                idle.remove(at);
            } else if now.wrapping_sub(candidate.since) >= limit {
                return None;
            } else if candidate.link.is_free() {
                let Idle { link, since } = idle.remove(at);
                let rested = now.wrapping_sub(since) >= Ticks::count(KEEP_FOR_ONCE);
                return Some(Kept { link, pool: Rc::clone(self), rested });
            }
        }
        None
    }

    /// Opens a connection. An instance where nobody listens or answers is passed over for a moment.
    pub(crate) async fn connect(pool: &Rc<Self>) -> io::Result<Kept> {
        let link = Rc::new(Link::new(Self::open(pool).await?));
        pool.keep_in_mind(&link)?;
        Ok(Kept { link, pool: Rc::clone(pool), rested: false })
    }

    /// Opens a connection that changes its protocol.
    pub(crate) async fn connect_tunnel(pool: &Self) -> io::Result<Changing> {
        let changing = handshake(TokioIo::new(Self::open(pool).await?)).await?;
        pool.keep_in_mind(&changing.line)?;
        Ok(changing)
    }

    /// Opens a connection on which nothing is spoken yet.
    pub(crate) async fn open(pool: &Self) -> io::Result<TcpStream> {
        let end = pool.end.notified();
        if pool.ended.get() {
            return Err(io::Error::other(ENDED));
        }
        let stream = tokio::select! {
            connected = reach(&pool.instance) => connected?,
            // Its address may be another's by now.
            () = end => return Err(io::Error::other(ENDED)),
        };
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(SILENCE).with_interval(ASK).with_retries(ASKED);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        Ok(stream)
    }

    /// It ends with its instance.
    pub(crate) fn keep_in_mind<T: Ends + 'static>(&self, line: &Rc<T>) -> io::Result<()> {
        if self.ended.get() {
            return Err(io::Error::other(ENDED));
        }
        let line: Weak<dyn Ends> = Rc::downgrade(line) as _;
        self.lines.borrow_mut().push(line);
        Ok(())
    }

    /// The instance ended by itself, from now on.
    pub(crate) fn ended(&self) -> Notified<'_> {
        self.end.notified()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.instance.withdrawn.load(Ordering::Acquire)
    }

    /// The instance ended by itself: who waits for an answer to begin has waited enough. An answer under way
    /// may have been sent whole before.
    pub(crate) fn end(&self) {
        self.ended.set(true);
        self.end.notify_waiters();
        self.clear();
        let open = std::mem::take(&mut *self.lines.borrow_mut());
        let (answering, waiting): (Vec<_>, Vec<_>) =
            open.iter().filter_map(Weak::upgrade).partition(|line| line.is_answering());
        waiting.iter().for_each(|line| line.cut());
        if !waiting.is_empty() || !answering.is_empty() {
            let (waiting, answering) = (waiting.len(), answering.len());
            warn!(instance = %self.instance.id, waiting, answering, "an instance in use ended by itself");
        }
        let answering: Vec<_> = answering.iter().map(Rc::downgrade).collect();
        if !answering.is_empty() {
            tokio::task::spawn_local(async move {
                tokio::time::sleep(LAST_WORDS).await;
                answering.iter().filter_map(Weak::upgrade).for_each(|line| line.cut());
            });
        }
    }

    /// Whether nobody is at its address any more: asked by connecting.
    pub(crate) async fn is_deserted(&self) -> bool {
        let connecting = tokio::time::timeout(CONNECT, TcpStream::connect(self.instance.address));
        let Ok(Ok(stream)) = connecting.await else { return true };
        match tokio::time::timeout(DROPPED, stream.readable()).await {
            Err(_) => false,
            Ok(Err(_)) => true,
            Ok(Ok(())) => match stream.try_read(&mut [0]) {
                Ok(read) => read == 0,
                Err(error) => error.kind() != io::ErrorKind::WouldBlock,
            },
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Closes idle connections: all, as the instance serves no new requests.
    pub(crate) fn clear(&self) {
        self.idle.borrow_mut().clear();
        self.many.clear();
    }

    /// Closes connections that were idle for too long.
    pub(crate) fn prune(&self) {
        let now = self.ticks.now();
        let limit = Ticks::count(KEEP);
        self.idle.borrow_mut().retain(|idle| idle.link.is_open() && now.wrapping_sub(idle.since) < limit);
        self.many.prune(now);
        self.lines.borrow_mut().retain(|line| line.strong_count() > 0);
    }
}

/// A connection to the address of an instance.
async fn reach(instance: &Instance) -> io::Result<TcpStream> {
    instance.down.attempt();
    for _ in 0..TRIES {
        match tokio::time::timeout(CONNECT, TcpStream::connect(instance.address)).await {
            Ok(Ok(stream)) => {
                instance.down.clear();
                return Ok(stream);
            }
            Ok(Err(error)) => {
                // Being out of ports or descriptors says nothing about the instance.
                let absent = matches!(
                    error.kind(),
                    io::ErrorKind::ConnectionRefused
                        | io::ErrorKind::HostUnreachable
                        | io::ErrorKind::NetworkUnreachable
                );
                if absent {
                    instance.down.mark();
                    instance.failed(Failure::Connection);
                }
                return Err(error);
            }
            Err(_) => {}
        }
    }
    instance.down.mark();
    instance.failed(Failure::Connection);
    Err(io::ErrorKind::TimedOut.into())
}
