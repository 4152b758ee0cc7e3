//! The PROXY protocol, with which a TCP load balancer sends the client's address at the start of a
//! connection.
//!
//! Version 1 is text and version 2 is binary; see
//! <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>. The header is read from the raw stream,
//! before TLS or HTTP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tracing::debug;

use crate::worker::Worker;

/// The client's address. `None` if the address is unknown or the connection is the load balancer's own.
pub(crate) type SourceAddress = Option<IpAddr>;

/// Returns the client's address, from the PROXY header if one is expected, and any bytes read past that
/// header.
pub(super) async fn read_client_address(
    worker: &Worker,
    stream: &mut TcpStream,
    peer: IpAddr,
) -> Option<(IpAddr, Bytes)> {
    if !worker.expects_proxy_header(peer) {
        return Some((peer, Bytes::new()));
    }
    match read(stream).await {
        Ok((source, buffered)) => Some((source.unwrap_or(peer), buffered)),
        Err(error) => {
            debug!(%peer, %error, "connection has no valid PROXY protocol header");
            None
        }
    }
}

/// Reads the header. Returns the source address and any bytes read past the header.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(SourceAddress, Bytes)> {
    let mut buffer = BytesMut::with_capacity(1024);
    loop {
        if stream.read_buf(&mut buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match parse(&buffer) {
            ParseResult::Header(source, length) => {
                buffer.advance(length);
                return Ok((source, buffer.freeze()));
            }
            ParseResult::Incomplete => {}
            ParseResult::Invalid => {
                return Err(io::Error::other("the connection does not start with a PROXY header"));
            }
        }
    }
}

/// Result of parsing the start of a stream.
#[derive(Debug, PartialEq, Eq)]
enum ParseResult {
    /// A complete header and its length.
    Header(SourceAddress, usize),
    /// More bytes are needed.
    Incomplete,
    /// The bytes are not a PROXY header.
    Invalid,
}

const V1_PREFIX: &[u8] = b"PROXY ";
/// Maximum length of a version 1 header, including the trailing CRLF.
const V1_MAX_BYTES: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

fn parse(bytes: &[u8]) -> ParseResult {
    if bytes.starts_with(V1_PREFIX) {
        parse_v1(bytes)
    } else if bytes.starts_with(V2_SIGNATURE) {
        parse_v2(bytes)
    } else if V1_PREFIX.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
        ParseResult::Incomplete
    } else {
        ParseResult::Invalid
    }
}

fn parse_v1(bytes: &[u8]) -> ParseResult {
    let window = &bytes[..bytes.len().min(V1_MAX_BYTES)];
    let Some(end) = window.windows(2).position(|pair| pair == b"\r\n") else {
        return if window.len() < V1_MAX_BYTES { ParseResult::Incomplete } else { ParseResult::Invalid };
    };
    let source = std::str::from_utf8(&bytes[V1_PREFIX.len()..end]).ok().and_then(parse_v1_source);
    source.map_or(ParseResult::Invalid, |source| ParseResult::Header(source, end + 2))
}

fn parse_v1_source(line: &str) -> Option<SourceAddress> {
    let fields: Vec<&str> = line.split(' ').collect();
    // After `UNKNOWN`, the rest of the line must be ignored.
    if fields.first() == Some(&"UNKNOWN") {
        return Some(None);
    }
    let [protocol, src, dst, src_port, dst_port] = &fields[..] else { return None };
    let source = match *protocol {
        "TCP4" => parse_addresses::<Ipv4Addr>(src, dst)?,
        "TCP6" => parse_addresses::<Ipv6Addr>(src, dst)?,
        _ => return None,
    };
    (src_port.parse::<u16>().is_ok() && dst_port.parse::<u16>().is_ok()).then_some(Some(source))
}

fn parse_addresses<A: std::str::FromStr + Into<IpAddr>>(src: &str, dst: &str) -> Option<IpAddr> {
    dst.parse::<A>().ok()?;
    src.parse::<A>().ok().map(Into::into)
}

fn parse_v2(bytes: &[u8]) -> ParseResult {
    let Some((head, rest)) = bytes[V2_SIGNATURE.len()..].split_first_chunk::<4>() else {
        return ParseResult::Incomplete;
    };
    let [command, family, high, low] = *head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    // Size of both addresses and ports. Any extensions after them are ignored.
    let min_length = match family >> 4 {
        1 => 12,
        2 => 36,
        _ => 0,
    };
    if !matches!(command, 0x20 | 0x21) || family >> 4 > 3 || family & 15 > 2 || length < min_length {
        return ParseResult::Invalid;
    }
    let Some(body) = rest.get(..length) else { return ParseResult::Incomplete };
    let source = match (command, family >> 4) {
        (0x21, 1) => body.first_chunk::<4>().map(|source| IpAddr::from(*source)),
        (0x21, 2) => body.first_chunk::<16>().map(|source| IpAddr::from(*source)),
        _ => None,
    };
    ParseResult::Header(source, V2_SIGNATURE.len() + head.len() + length)
}

#[cfg(test)]
mod tests {
    use super::{ParseResult, V2_SIGNATURE, parse};

    fn v2_header(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(body.len()).unwrap().to_be_bytes();
        [V2_SIGNATURE, &[command, family], &length, body].concat()
    }

    /// Checks that every proper prefix of `header` parses as incomplete, and that trailing data does not
    /// affect the result.
    fn assert_parses(header: &[u8], source: Option<&str>) {
        for length in 0..header.len() {
            assert_eq!(parse(&header[..length]), ParseResult::Incomplete, "{length} of {header:?}");
        }
        let expected = ParseResult::Header(source.map(|source| source.parse().unwrap()), header.len());
        assert_eq!(parse(header), expected, "{header:?}");
        assert_eq!(parse(&[header, b"\r\nGET / HTTP/1.1\r\n"].concat()), expected);
    }

    #[test]
    fn parses_client_address_from_v1_and_v2() {
        assert_parses(b"PROXY TCP4 192.0.2.7 198.51.100.1 65535 80\r\n", Some("192.0.2.7"));
        assert_parses(b"PROXY TCP6 2001:db8::7 2001:db8::1 1 443\r\n", Some("2001:db8::7"));
        assert_parses(b"PROXY UNKNOWN\r\n", None);
        assert_parses(b"PROXY UNKNOWN ffff::1 ffff::2 65535 65535\r\n", None);
        let v4_body = [192, 0, 2, 7, 198, 51, 100, 1, 0xff, 0xff, 0, 80];
        assert_parses(&v2_header(0x21, 0x11, &v4_body), Some("192.0.2.7"));
        assert_parses(&v2_header(0x20, 0x11, &v4_body), None);
        assert_parses(&v2_header(0x20, 0x00, &[]), None);
        assert_parses(&v2_header(0x21, 0x00, b"more"), None);
        let mut v6_body = [0; 36];
        (v6_body[0], v6_body[15]) = (0x20, 7);
        assert_parses(&v2_header(0x21, 0x21, &v6_body), Some("2000::7"));
        // Extensions after the addresses are skipped, whatever their length.
        assert_parses(&v2_header(0x21, 0x11, &[&v4_body[..], &[0x04; 900]].concat()), Some("192.0.2.7"));
        assert_parses(&v2_header(0x21, 0x31, &[0; 216]), None);
    }

    #[test]
    fn rejects_invalid_headers() {
        for line in [
            "GET / HTTP/1.1\r\n",
            "PROXX",
            "proxy TCP4 192.0.2.7 198.51.100.1 1 2\r\n",
            "PROXY \r\n",
            "PROXY  TCP4 192.0.2.7 198.51.100.1 1 2\r\n",
            "PROXY TCP4 192.0.2.7 198.51.100.1 1\r\n",
            "PROXY TCP4 192.0.2.7 198.51.100.1 1 2 3\r\n",
            "PROXY TCP4 192.0.2.7 198.51.100.1 1 65536\r\n",
            "PROXY TCP4 2001:db8::7 2001:db8::1 1 2\r\n",
            "PROXY TCP6 192.0.2.7 198.51.100.1 1 2\r\n",
            "PROXY TCP4 192.0.2.7, 198.51.100.1 1 2\r\n",
            "PROXY UDP4 192.0.2.7 198.51.100.1 1 2\r\n",
            "PROXY \u{fffd}\r\n",
        ] {
            assert_eq!(parse(line.as_bytes()), ParseResult::Invalid, "{line:?}");
        }
        assert_eq!(parse(format!("PROXY UNKNOWN {}", "x".repeat(93)).as_bytes()), ParseResult::Invalid);
        for (command, family, body_len) in
            [(0x11, 0x11, 12), (0x22, 0x11, 12), (0x21, 0x41, 12), (0x21, 0x13, 12), (0x21, 0x11, 11)]
        {
            assert_eq!(
                parse(&v2_header(command, family, &vec![0; body_len])),
                ParseResult::Invalid,
                "{command:x}"
            );
        }
    }
}
