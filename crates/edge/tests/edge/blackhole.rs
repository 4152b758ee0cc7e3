//! Tests of blackholed addresses, where connection attempts are dropped instead of refused.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use temps_core::model::{Endpoint, InstanceId, ReleaseId};
use temps_core::routing::table::Target;

use crate::support::{
    App, Client, Edge, HOST, LoadGenerator, TIMEOUT, choice, get, table, target, wait_until,
};

/// Maximum time that a blackholed address may delay a request, even on a busy machine. Shorter than the
/// kernel's connect timeout.
const MAX_DELAY: Duration = Duration::from_millis(2500);

/// A listener with a full backlog, so that further connection attempts hang.
struct Blackhole {
    listener: TcpListener,
    _queued_streams: Vec<TcpStream>,
}

impl Blackhole {
    fn listen() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&"127.0.0.1:0".parse::<SocketAddr>().unwrap().into()).unwrap();
        socket.listen(0).unwrap();
        let listener = TcpListener::from(socket);
        let address = listener.local_addr().unwrap();
        let mut queued_streams = Vec::new();
        for _ in 0..16 {
            match TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
                Ok(stream) => queued_streams.push(stream),
                Err(_) => return Self { listener, _queued_streams: queued_streams },
            }
        }
        panic!("this test needs a kernel that drops connections when the accept queue is full");
    }

    fn target(&self, instance: u64) -> Target {
        let address = self.listener.local_addr().unwrap().to_string();
        let endpoint = Endpoint { address, incarnation: "silent".to_owned() };
        Target { instance: InstanceId(instance), release: ReleaseId(1), endpoint, ..Target::default() }
    }

    /// Accepts queued and new connections for `duration`, and returns all bytes received on them.
    fn accept_for(self, duration: Duration) -> Vec<u8> {
        drop(self._queued_streams);
        self.listener.set_nonblocking(true).unwrap();
        let deadline = Instant::now() + duration;
        let (mut streams, mut bytes) = (Vec::new(), Vec::new());
        while Instant::now() < deadline {
            if let Ok((stream, _)) = self.listener.accept() {
                stream.set_nonblocking(true).unwrap();
                streams.push(stream);
            }
            for stream in &mut streams {
                let mut buffer = [0; 4096];
                if let Ok(n) = std::io::Read::read(stream, &mut buffer) {
                    bytes.extend(&buffer[..n]);
                }
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        bytes
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blackholed_instance_delays_requests_but_fails_none() {
    check_blackholed_instance(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn blackholed_instance_delays_requests_but_fails_none_timed() {
    check_blackholed_instance(MAX_DELAY).await;
}

async fn check_blackholed_instance(time_limit: Duration) {
    let blackhole = Blackhole::listen();
    let edge = Edge::start_single().await;
    let healthy_app = App::start("lives").await;
    edge.apply_table(
        1,
        table(vec![choice(1, 1, 1)], vec![blackhole.target(1), target(2, 1, &healthy_app)], &[]),
    )
    .await;
    for _ in 0..6 {
        let start = Instant::now();
        assert_eq!(get(edge.http, HOST, "/").await.text(), "lives");
        assert_eq!(Client::connect(edge.http).await.post(HOST, "/", "hello").await.text(), "5");
        assert!(start.elapsed() < 2 * time_limit, "{:?}", start.elapsed());
    }
    let load = LoadGenerator::start(&[edge.http], 8, "/slow?1");
    wait_until("the load continues", || load.total() > 400).await;
    let results = load.stop().await;
    assert_eq!(results.failures, [""; 0]);
    assert_eq!(edge.traffic().failed(), 0);

    // With no other instance, the client gets an error quickly.
    edge.apply_table(2, table(vec![choice(1, 1, 1)], vec![blackhole.target(1)], &[])).await;
    let start = Instant::now();
    let response = get(edge.http, HOST, "/").await;
    assert_eq!(response.status, 503, "{}", response.text());
    assert!(start.elapsed() < time_limit, "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn pending_connect_to_exited_instance_sends_nothing_timed() {
    let blackhole = Blackhole::listen();
    let edge = Edge::start_single().await;
    let healthy_app = App::start("lives").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![blackhole.target(1)], &[])).await;
    let requests: Vec<_> = (0..4)
        .map(|n| {
            let address = edge.http;
            tokio::spawn(async move {
                let mut client = Client::connect(address).await;
                if n % 2 == 0 { client.get(HOST, "/").await } else { client.post(HOST, "/", "hello").await }
            })
        })
        .collect();
    // The new table must arrive before the edge's fixed connect timeout.
    wait_until("all requests are connecting", || edge.in_flight(1) == 4).await;
    edge.apply_table(2, table(vec![choice(1, 1, 1)], vec![target(2, 1, &healthy_app)], &[])).await;
    // Another process now owns the address and accepts connections.
    let accept_task = tokio::task::spawn_blocking(move || blackhole.accept_for(Duration::from_millis(1500)));
    for request in requests {
        let response = request.await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
    assert_eq!(String::from_utf8_lossy(&accept_task.await.unwrap()), "");
    assert_eq!(healthy_app.request_count(), 4);
}
