//! HTTP/2 floods: frames that are cheap for a client to send and expensive for the edge to handle.

use std::time::Duration;

use crate::support::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, FrameClient, GET_HEADER_BLOCK, GO_AWAY, HEADERS, PING, RESET,
    SETTINGS, encode_frame,
};
use crate::support::{App, Edge, HOST, choice, get, table, target, wait_until, with_timeout};

const ENHANCE_YOUR_CALM: u32 = 11;
const REFUSED_STREAM: u32 = 7;

async fn fixture() -> (Edge, App) {
    let edge = Edge::start_single().await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    (edge, app)
}

async fn assert_other_clients_are_served(edge: &Edge) {
    for _ in 0..5 {
        assert_eq!(with_timeout("another client", get(edge.http, HOST, "/")).await.text(), "app");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_concurrent_streams() {
    let (edge, app) = fixture().await;
    let mut client = FrameClient::connect(edge.http).await;
    let settings = client.next_of_kind(SETTINGS).await.unwrap();
    let max_streams = settings.payload.chunks(6).find(|setting| setting[..2] == [0, 3]).unwrap();
    assert_eq!(max_streams[2..], 100_u32.to_be_bytes());
    // Request `/hold`, so that no stream finishes during the test.
    let slow_request = b"\x82\x86\x04\x05/hold\x41\x06a.test";
    for n in 0..=100 {
        client.send(&encode_frame(HEADERS, END_STREAM | END_HEADERS, 2 * n + 1, slow_request)).await.unwrap();
    }
    let reset_frame = client.next_of_kind(RESET).await.unwrap();
    assert_eq!((reset_frame.stream, reset_frame.u32_at(0)), (201, REFUSED_STREAM));
    wait_until("all but one request arrive", || app.request_count() == 100).await;
    assert_other_clients_are_served(&edge).await;
    drop(client);
    wait_until("nothing is in flight", || edge.in_flight(1) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rapid_reset_closes_connection() {
    let (edge, app) = fixture().await;
    let mut client = FrameClient::connect(edge.http).await;
    let mut frames = Vec::new();
    for n in 0..10_000_u32 {
        frames.extend(encode_frame(HEADERS, END_STREAM | END_HEADERS, 2 * n + 1, GET_HEADER_BLOCK));
        frames.extend(encode_frame(RESET, 0, 2 * n + 1, &8_u32.to_be_bytes()));
    }
    // The edge may close the connection before everything is sent.
    let _ = client.send(&frames).await;
    if let Some(go_away) = client.next_of_kind(GO_AWAY).await {
        assert_eq!(go_away.u32_at(4), ENHANCE_YOUR_CALM);
    }
    assert!(client.next_of_kind(GO_AWAY).await.is_none(), "the connection should close after the GOAWAY");
    assert!(app.request_count() < 1_000, "{} of 10,000 reached the application", app.request_count());
    assert_other_clients_are_served(&edge).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resetting_streams_one_by_one_closes_connection() {
    let (edge, app) = fixture().await;
    let mut client = FrameClient::connect(edge.http).await;
    let slow_request = b"\x82\x86\x04\x05/hold\x41\x06a.test";
    let mut streams_started = 0;
    let go_away = 'flood: {
        for n in 0..10_000_u32 {
            let mut frames = encode_frame(HEADERS, END_STREAM | END_HEADERS, 2 * n + 1, slow_request);
            // The PING acknowledgement proves that the edge accepted the request before it is reset.
            frames.extend(encode_frame(PING, 0, 0, &[0; 8]));
            if client.send(&frames).await.is_err() {
                break 'flood None;
            }
            loop {
                let Some(incoming_frame) = with_timeout("reading a frame", client.next()).await else {
                    break 'flood None;
                };
                match incoming_frame.kind {
                    GO_AWAY => break 'flood Some(incoming_frame),
                    PING if incoming_frame.flags == 1 => break,
                    _ => {}
                }
            }
            streams_started += 1;
            let _ = client.send(&encode_frame(RESET, 0, 2 * n + 1, &8_u32.to_be_bytes())).await;
        }
        None
    };
    assert!((1_000..1_100).contains(&streams_started), "{streams_started} streams were started");
    assert_eq!(
        go_away.expect("a GOAWAY frame").u32_at(4),
        0,
        "the code should be NO_ERROR, so that the client reconnects"
    );
    assert_other_clients_are_served(&edge).await;
    assert!(app.request_count() <= streams_started + 5 + 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_endless_and_oversized_header_blocks() {
    let (edge, app) = fixture().await;
    // Two cases: a header block that never ends, and one that is huge once decompressed because it repeats an
    // HPACK table entry.
    let mut endless_client = FrameClient::connect(edge.http).await;
    let mut bytes_sent = 0_usize;
    endless_client.send(&encode_frame(HEADERS, END_STREAM, 1, GET_HEADER_BLOCK)).await.unwrap();
    let continuation =
        encode_frame(CONTINUATION, 0, 1, &[b"\x00\x01x\x7f\x80\x7f".to_vec(), vec![b'a'; 255]].concat());
    while endless_client.send(&continuation).await.is_ok() {
        bytes_sent += continuation.len();
        assert!(bytes_sent < 16 << 20, "the edge keeps reading the header block");
    }
    let mut bomb_client = FrameClient::connect(edge.http).await;
    let mut header_block = GET_HEADER_BLOCK.to_vec();
    header_block.extend(b"\x40\x01x\x7f\xe1\x1e");
    header_block.extend([b'a'; 4_000]);
    header_block.extend([0xbe; 4_000]);
    bomb_client.send(&encode_frame(HEADERS, END_STREAM | END_HEADERS, 1, &header_block)).await.unwrap();
    let response = with_timeout("waiting for the rejection", bomb_client.next_of_kind(HEADERS)).await;
    // Expect a 431 or a closed stream or connection, never the application's response.
    if let Some(response) = response {
        assert!(!response.payload.starts_with(b"\x88"), "{response:?}");
    }
    assert_eq!(app.request_count(), 0);
    assert_other_clients_are_served(&edge).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ping_and_settings_floods_do_not_delay_other_clients() {
    let (edge, _app) = fixture().await;
    for flood in [encode_frame(PING, 0, 0, &[7; 8]), encode_frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 9])] {
        // The client does not read the acknowledgements, so the edge must stop reading too.
        let mut client = FrameClient::connect(edge.http).await;
        let flood = flood.repeat(1_000);
        let mut bytes_sent = 0_usize;
        while let Ok(Ok(())) = tokio::time::timeout(Duration::from_millis(500), client.send(&flood)).await {
            bytes_sent += flood.len();
            assert!(bytes_sent < 256 << 20, "the edge keeps reading the flood");
        }
        assert_other_clients_are_served(&edge).await;
    }
}
