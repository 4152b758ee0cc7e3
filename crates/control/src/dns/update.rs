//! Dynamic DNS updates (RFC 2136) signed with TSIG (RFC 8945), as accepted by BIND, Knot and PowerDNS.

use std::net::IpAddr;

use aws_lc_rs::hmac;

use super::RecordValue;

const TYPE_A: u16 = 1;
const TYPE_AAAA: u16 = 28;
const TYPE_TXT: u16 = 16;
const TYPE_CNAME: u16 = 5;
const TYPE_SOA: u16 = 6;
const TYPE_TSIG: u16 = 250;
const CLASS_IN: u16 = 1;
/// The DNS class that marks a record for deletion, or a prerequisite that it does not exist.
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
/// The UPDATE opcode, shifted to its position in the header's flags field.
const OPCODE_UPDATE: u16 = 5 << 11;
/// Allowed clock skew between client and server, in seconds.
const TSIG_FUDGE_SECS: u16 = 300;

#[derive(Clone, Debug)]
pub(super) struct TsigKey {
    pub(super) name: String,
    pub(super) secret: Vec<u8>,
    /// The algorithm's name in the signature, such as `hmac-sha256`.
    pub(super) algorithm_name: &'static str,
    pub(super) algorithm: hmac::Algorithm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Add,
    Remove,
}

/// What a message asks for at one name.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request<'a> {
    /// `ttl` is in seconds.
    Change { value: RecordValue<'a>, action: Action, ttl: u32 },
    /// Changes nothing, and fails if the name has a CNAME record.
    RequireNoAlias,
}

/// Builds the message for one name in a zone. `now` is in Unix seconds.
pub(super) fn encode(
    id: u16,
    zone: &str,
    name: &str,
    request: Request<'_>,
    key: Option<&TsigKey>,
    now: u64,
) -> Vec<u8> {
    // Each entry is the class and the TTL of one record.
    let ((prerequisites, updates), (kind, data), entries): (_, _, &[(u16, u32)]) = match request {
        // Knot ignores the TTL of a record that it already has, so the same atomic update deletes it first.
        Request::Change { value, action: Action::Add, ttl } => {
            ((0, 2), record_data(value), &[(CLASS_NONE, 0), (CLASS_IN, ttl)])
        }
        Request::Change { value, action: Action::Remove, .. } => {
            ((0, 1), record_data(value), &[(CLASS_NONE, 0)])
        }
        Request::RequireNoAlias => ((1, 0), (TYPE_CNAME, Vec::new()), &[(CLASS_NONE, 0)]),
    };
    let mut message = Vec::new();
    put_u16s(&mut message, &[id, OPCODE_UPDATE, 1, prerequisites, updates, 0]);
    put_name(&mut message, zone);
    put_u16s(&mut message, &[TYPE_SOA, CLASS_IN]);
    for (class, ttl) in entries {
        put_name(&mut message, name);
        put_u16s(&mut message, &[kind, *class]);
        message.extend(ttl.to_be_bytes());
        put_u16s(&mut message, &[u16::try_from(data.len()).unwrap_or(u16::MAX)]);
        message.extend(&data);
    }
    if let Some(key) = key {
        sign(&mut message, id, key, now);
    }
    message
}

/// Returns the type and the encoded data of a record.
fn record_data(value: RecordValue<'_>) -> (u16, Vec<u8>) {
    match value {
        RecordValue::Address(IpAddr::V4(ip)) => (TYPE_A, ip.octets().to_vec()),
        RecordValue::Address(IpAddr::V6(ip)) => (TYPE_AAAA, ip.octets().to_vec()),
        RecordValue::Text(text) => {
            // A challenge value is 43 characters long, well below the TXT string limit of 255.
            let length = u8::try_from(text.len()).unwrap_or(u8::MAX);
            (TYPE_TXT, [&[length], &text.as_bytes()[..length.into()]].concat())
        }
    }
}

/// Appends the TSIG signature as the only additional record.
fn sign(message: &mut Vec<u8>, id: u16, key: &TsigKey, now: u64) {
    let mut name = Vec::new();
    let mut algorithm = Vec::new();
    put_name(&mut name, &key.name.to_ascii_lowercase());
    put_name(&mut algorithm, key.algorithm_name);
    let time_signed = &now.to_be_bytes()[2..];
    let mut mac_input = message.clone();
    mac_input.extend(&name);
    put_u16s(&mut mac_input, &[CLASS_ANY, 0, 0]);
    mac_input.extend(&algorithm);
    mac_input.extend(time_signed);
    put_u16s(&mut mac_input, &[TSIG_FUDGE_SECS, 0, 0]);
    let mac = hmac::sign(&hmac::Key::new(key.algorithm, &key.secret), &mac_input);
    let mac = mac.as_ref();
    let mut record_data = algorithm;
    record_data.extend(time_signed);
    let length = |bytes: &[u8]| u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    put_u16s(&mut record_data, &[TSIG_FUDGE_SECS, length(mac)]);
    record_data.extend(mac);
    put_u16s(&mut record_data, &[id, 0, 0]);
    message.extend(name);
    put_u16s(message, &[TYPE_TSIG, CLASS_ANY, 0, 0, length(&record_data)]);
    message.extend(record_data);
    // Set the header's count of additional records to 1.
    message[11] = 1;
}

/// Parses a name server's response. Returns `Ok` if the update was applied.
pub(super) fn parse_response(response: &[u8], id: u16) -> Result<(), UpdateError> {
    if response.len() < 12 || response[..2] != id.to_be_bytes() {
        return Err(UpdateError::Other("unexpected response".to_owned()));
    }
    match response[3] & 0xf {
        0 => Ok(()),
        7 => Err(UpdateError::HasAlias),
        9 | 10 => Err(UpdateError::NotZone),
        5 => Err(UpdateError::Other(
            "update refused: the key is wrong, or the key or this address may not change the zone".to_owned(),
        )),
        code => Err(UpdateError::Other(format!("update refused with code {code}"))),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UpdateError {
    /// The server has no such zone, or does not recognize the key.
    NotZone,
    /// The prerequisite of [`Request::RequireNoAlias`] does not hold.
    HasAlias,
    /// Any other failure, with a human-readable reason.
    Other(String),
}

fn put_u16s(message: &mut Vec<u8>, values: &[u16]) {
    message.extend(values.iter().flat_map(|number| number.to_be_bytes()));
}

/// Appends a domain name as length-prefixed labels.
fn put_name(message: &mut Vec<u8>, name: &str) {
    for label in name.trim_end_matches('.').split('.').filter(|label| !label.is_empty()) {
        message.push(u8::try_from(label.len().min(63)).unwrap_or(63));
        message.extend(&label.as_bytes()[..label.len().min(63)]);
    }
    message.push(0);
}

#[cfg(test)]
mod tests {
    use super::{Action, RecordValue, Request, TsigKey, UpdateError, encode, hmac, parse_response};

    #[test]
    fn encodes_record_and_signature() {
        let record = "_acme-challenge.example.com";
        let change = |action| Request::Change { value: RecordValue::Text("proof"), action, ttl: 60 };
        let unsigned_message = encode(7, "example.com", record, change(Action::Add), None, 0);
        assert_eq!(unsigned_message[..12], [0, 7, 0x28, 0, 0, 1, 0, 0, 0, 2, 0, 0]);
        assert!(unsigned_message.ends_with(b"\x00\x10\x00\x01\x00\x00\x00\x3c\x00\x06\x05proof"));
        let removal_message = encode(7, "example.com", record, change(Action::Remove), None, 0);
        assert!(removal_message.ends_with(b"\x00\x10\x00\xfe\x00\x00\x00\x00\x00\x06\x05proof"));
        let key = TsigKey {
            name: "temps.".to_owned(),
            secret: vec![1; 32],
            algorithm_name: "hmac-sha256",
            algorithm: hmac::HMAC_SHA256,
        };
        let signed_message = encode(7, "example.com", record, change(Action::Add), Some(&key), 1_700_000_000);
        assert_eq!(
            (signed_message[11], &signed_message[12..unsigned_message.len()]),
            (1, &unsigned_message[12..])
        );
        assert_eq!(signed_message.len() - unsigned_message.len(), 7 + 10 + 13 + 10 + 32 + 6);
    }

    #[test]
    fn parses_response_codes() {
        assert_eq!(parse_response(&[0, 7, 0xa8, 0, 0, 0, 0, 0, 0, 0, 0, 0], 7), Ok(()));
        assert_eq!(parse_response(&[0, 7, 0xa8, 9, 0, 0, 0, 0, 0, 0, 0, 0], 7), Err(UpdateError::NotZone));
        assert!(
            parse_response(&[0, 7, 0xa8, 5, 0, 0, 0, 0, 0, 0, 0, 0], 7).is_err()
                && parse_response(b"", 7).is_err()
        );
    }
}
