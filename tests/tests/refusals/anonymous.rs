//! The limits for clients without credentials.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ClientConnection, StreamOwned};
use temps_tests::clients::http_client::tls_config;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use crate::api::{FORM, HOST, ca_certificate};

type Connection = StreamOwned<ClientConnection, TcpStream>;

const LARGE_BODY: usize = 4_000_000;
/// More than the server's limit for anonymous connections.
const CONNECTIONS: usize = 300;

#[test]
#[ignore = "needs curl"]
fn anonymous_clients_hold_little_memory_and_lock_out_nobody() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    curl_gets_each_refusal(&cluster)?;
    ends_unfinished_requests(&cluster)?;

    let mut held = Vec::new();
    let tiny_frames = frame(0, 0, 1, b"x").repeat(20_000);
    let large_frames = frame(0, 0, 1, &[0; 16_000]).repeat(100);
    let requests =
        |path: &str, count: u32| (0..count).flat_map(|n| headers(2 * n + 1, "GET", path)).collect();
    for frames in [
        [headers(1, "POST", "/temps.v1.Temps/Deploy"), large_frames].concat(),
        [headers(1, "POST", "/hooks/none"), tiny_frames].concat(),
        requests("/api/openapi.json", 1_000),
        requests("/sign-in", 30),
    ] {
        held = (0..CONNECTIONS).map(|_| send_http2(&cluster, &frames)).collect::<Result<_>>()?;
        cluster.cli().json(&["whoami"])?;
    }
    let status = std::fs::read_to_string(format!(
        "/proc/{}/status",
        cluster.nodes[0].server_pid().unwrap_or_default()
    ))?;
    let peak_kb: u64 =
        status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap_or_default().parse()?;
    check!(peak_kb < 256_000, "the server grew to {peak_kb} kB");

    // These connections never begin their handshake, and come from the same address as the new node and the
    // CLI.
    let silent: Vec<_> =
        (0..CONNECTIONS).map(|_| TcpStream::connect(cluster.nodes[0].config.listen_addr)).collect();
    cluster.nodes.push(cluster.new_node("n2", "15s")?);
    cluster.join(1)?;
    cluster.cli_with_role("viewer", &[])?.json(&["whoami"])?;
    drop((held, silent));
    cluster.close()
}

#[test]
#[ignore = "timed"]
fn anonymous_requests_are_refused_before_their_body_timed() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    refuses_before_the_body(&cluster)?;
    cluster.close()
}

fn refuses_before_the_body(cluster: &Cluster) -> Result {
    let revoked = cluster.cli().text(&["tokens", "create", "old", "--role", "admin"])?;
    cluster.cli().json(&["tokens", "revoke", "old"])?;
    for (path, length, expected) in [
        ("/api/v1/projects", LARGE_BODY, " 401 "),
        ("/git/shop.git/git-receive-pack", LARGE_BODY, " 401 "),
        ("/forms/CreateToken", LARGE_BODY, "location: /sign-in"),
        ("/temps.v1.Temps/Deploy", LARGE_BODY, "grpc-status: 16"),
        ("/temps.v1.Peer/Raft", LARGE_BODY, "grpc-status: 16"),
        ("/temps.v1.Join/Join", LARGE_BODY, "grpc-status: 3"),
        ("/sign-in", 33_000, " 413 "),
        ("/hooks/none", 5_000_000, " 413 "),
    ] {
        for header in [String::new(), format!("authorization: Bearer {}\r\n", revoked.trim())] {
            let mut connection = announce(cluster, path, length, &header)?;
            let started = Instant::now();
            let head = read_head(&mut connection)?;
            check!(head.contains(expected), "{path}: {head}");
            check!(started.elapsed() < Duration::from_secs(1), "{path} took {:?}", started.elapsed());
        }
    }
    Ok(())
}

/// Checks that curl receives each refusal, even with a body that is larger than the server's read-ahead over
/// HTTP/2.
fn curl_gets_each_refusal(cluster: &Cluster) -> Result {
    let body = "x".repeat(120_000);
    for (path, expected) in
        [("/api/v1/projects", "token is required"), ("/hooks/none", "signature")].repeat(5)
    {
        let url = format!("https://{}{path}", cluster.nodes[0].config.listen_addr);
        let output =
            Command::new("curl").args(["-sSk", "--http2", "--noproxy", "*", "-d", &body, &url]).output()?;
        check!(output.status.success() && str::from_utf8(&output.stdout)?.contains(expected), "{output:?}");
    }
    Ok(())
}

fn ends_unfinished_requests(cluster: &Cluster) -> Result {
    let mut connections = Vec::new();
    for (path, length) in [("/hooks/none", LARGE_BODY), ("/sign-in", 100), ("/api/v1/projects", LARGE_BODY)] {
        let announced: Result<Vec<_>> = (0..20).map(|_| announce(cluster, path, length + 1, "")).collect();
        for mut connection in announced? {
            // Ignore errors, because the server may close a connection whose request it has refused.
            let _ = connection.write_all(&vec![b'x'; length]);
            connections.push(connection);
        }
    }
    let heads = connections[..40].iter_mut().map(read_head).collect::<Result<Vec<_>>>()?;
    let counts = [" 408 ", " 429 "].map(|status| heads.iter().filter(|head| head.contains(status)).count());
    check_eq!(counts, [2 * 16, 2 * 4], "timed out and refused requests");
    Ok(())
}

fn connect(cluster: &Cluster) -> Result<Connection> {
    let mut tcp = TcpStream::connect(cluster.nodes[0].config.listen_addr)?;
    tcp.set_nodelay(true)?;
    tcp.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut tls = ClientConnection::new(Arc::new(tls_config(&ca_certificate(cluster)?)?), HOST.try_into()?)?;
    tls.complete_io(&mut tcp)?;
    Ok(StreamOwned::new(tls, tcp))
}

/// Sends the head of an HTTP/1.1 request.
fn announce(cluster: &Cluster, path: &str, length: usize, extra_header: &str) -> Result<Connection> {
    let mut connection = connect(cluster)?;
    let headers =
        format!("host: {HOST}\r\ncontent-type: {FORM}\r\ncontent-length: {length}\r\n{extra_header}");
    connection.write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n").as_bytes())?;
    Ok(connection)
}

fn read_head(connection: &mut Connection) -> Result<String> {
    let lines =
        BufReader::new(connection).lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    Ok(lines.collect::<std::io::Result<Vec<_>>>()?.join("\n"))
}

/// Sends as much of `frames` as the socket takes, and grants no window for responses.
fn send_http2(cluster: &Cluster, frames: &[u8]) -> Result<Connection> {
    let mut connection = connect(cluster)?;
    let (zero_window, acknowledgement) = (frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]), frame(4, 1, 0, &[]));
    connection
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &zero_window, &acknowledgement].concat())?;
    connection.sock.set_nonblocking(true)?;
    let _ = connection.write_all(frames);
    Ok(connection)
}

fn headers(stream: u32, method: &str, path: &str) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    let fields = [(":method", method), (":scheme", "https"), (":authority", HOST), (":path", path)];
    frame(1, 4, stream, &fields.map(|(name, value)| [vec![0], text(name), text(value)].concat()).concat())
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
