//! Changes of records by RFC 2136, signed by RFC 8945: what name servers such as BIND, Knot and PowerDNS take.

use std::net::IpAddr;

use aws_lc_rs::hmac;

use super::Record;

const A: u16 = 1;
const AAAA: u16 = 28;
const TXT: u16 = 16;
const SOA: u16 = 6;
const TSIG: u16 = 250;
const IN: u16 = 1;
/// The class that deletes one record.
const NONE: u16 = 254;
const ANY: u16 = 255;
/// An update, in the second byte pair of a message.
const UPDATE: u16 = 5 << 11;
/// How much the clocks of both sides may differ, in seconds.
const FUDGE: u16 = 300;

/// With what an update is signed.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) name: String,
    pub(super) secret: Vec<u8>,
    pub(super) algorithm: Algorithm,
}

/// How it is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Sha256,
    Sha512,
}

impl Algorithm {
    fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "hmac-sha256",
            Self::Sha512 => "hmac-sha512",
        }
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// Whether a record is added or taken away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    Add,
    Remove,
}

/// The message that changes one record of a zone, at this moment in Unix seconds.
pub(super) fn message(
    id: u16,
    zone: &str,
    (name, value): (&str, Record<'_>),
    act: Act,
    key: Option<&Key>,
    now: u64,
) -> Vec<u8> {
    let mut message = Vec::new();
    numbers(&mut message, &[id, UPDATE, 1, 0, 1, 0]);
    domain(&mut message, zone);
    numbers(&mut message, &[SOA, IN]);
    domain(&mut message, name);
    let (class, ttl) = if act == Act::Add { (IN, value.ttl("rfc2136")) } else { (NONE, 0) };
    let (kind, data) = match value {
        Record::Address(IpAddr::V4(ip)) => (A, ip.octets().to_vec()),
        Record::Address(IpAddr::V6(ip)) => (AAAA, ip.octets().to_vec()),
        Record::Text(text) => {
            // What proves a name is 43 characters long; a text has 255 at most.
            let length = u8::try_from(text.len()).unwrap_or(u8::MAX);
            (TXT, [&[length], &text.as_bytes()[..length.into()]].concat())
        }
    };
    numbers(&mut message, &[kind, class]);
    message.extend(ttl.to_be_bytes());
    numbers(&mut message, &[u16::try_from(data.len()).unwrap_or(u16::MAX)]);
    message.extend(data);
    if let Some(key) = key {
        sign(&mut message, id, key, now);
    }
    message
}

/// Adds the signature, as the only additional record.
fn sign(message: &mut Vec<u8>, id: u16, key: &Key, now: u64) {
    let (mut name, mut algorithm) = (Vec::new(), Vec::new());
    domain(&mut name, &key.name.to_ascii_lowercase());
    domain(&mut algorithm, key.algorithm.name());
    let time = &now.to_be_bytes()[2..];
    let mut signed = message.clone();
    signed.extend(&name);
    numbers(&mut signed, &[ANY, 0, 0]);
    signed.extend(&algorithm);
    signed.extend(time);
    numbers(&mut signed, &[FUDGE, 0, 0]);
    let mac = hmac::sign(&hmac::Key::new(key.algorithm.hmac(), &key.secret), &signed);
    let mac = mac.as_ref();
    let mut data = algorithm;
    data.extend(time);
    let length = |bytes: &[u8]| u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    numbers(&mut data, &[FUDGE, length(mac)]);
    data.extend(mac);
    numbers(&mut data, &[id, 0, 0]);
    message.extend(name);
    numbers(message, &[TSIG, ANY, 0, 0, length(&data)]);
    message.extend(data);
    // The number of additional records.
    message[11] = 1;
}

/// What a name server made of an update; `Ok` where it is done.
pub(super) fn outcome(answer: &[u8], id: u16) -> Result<(), Refusal> {
    if answer.len() < 12 || answer[..2] != id.to_be_bytes() {
        return Err(Refusal::Other("it answered something else".to_owned()));
    }
    match answer[3] & 0xf {
        0 => Ok(()),
        9 | 10 => Err(Refusal::NotZone),
        5 => Err(Refusal::Other("it refuses: the key may not change this zone".to_owned())),
        code => Err(Refusal::Other(format!("it refuses with code {code}"))),
    }
}

/// Why an update was not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// It does not keep such a zone, or does not know the key.
    NotZone,
    /// For a person.
    Other(String),
}

fn numbers(message: &mut Vec<u8>, all: &[u16]) {
    message.extend(all.iter().flat_map(|number| number.to_be_bytes()));
}

/// A name as its labels, each behind its length.
fn domain(message: &mut Vec<u8>, name: &str) {
    for label in name.trim_end_matches('.').split('.').filter(|label| !label.is_empty()) {
        message.push(u8::try_from(label.len().min(63)).unwrap_or(63));
        message.extend(&label.as_bytes()[..label.len().min(63)]);
    }
    message.push(0);
}

#[cfg(test)]
mod tests {
    use super::{Act, Algorithm, Key, Record, Refusal, message, outcome};

    #[test]
    fn an_update_has_its_record_and_its_signature() {
        let record = ("_acme-challenge.example.com", Record::Text("proof"));
        let plain = message(7, "example.com", record, Act::Add, None, 0);
        assert_eq!(plain[..12], [0, 7, 0x28, 0, 0, 1, 0, 0, 0, 1, 0, 0]);
        assert!(plain.ends_with(b"\x00\x10\x00\x01\x00\x00\x00\x3c\x00\x06\x05proof"));
        let removed = message(7, "example.com", record, Act::Remove, None, 0);
        assert!(removed.ends_with(b"\x00\x10\x00\xfe\x00\x00\x00\x00\x00\x06\x05proof"));
        let key = Key { name: "temps.".to_owned(), secret: vec![1; 32], algorithm: Algorithm::Sha256 };
        let signed = message(7, "example.com", record, Act::Add, Some(&key), 1_700_000_000);
        assert_eq!((signed[11], &signed[12..plain.len()]), (1, &plain[12..]));
        assert_eq!(signed.len() - plain.len(), 7 + 10 + 13 + 10 + 32 + 6);
    }

    #[test]
    fn a_refusal_is_understood() {
        assert_eq!(outcome(&[0, 7, 0xa8, 0, 0, 0, 0, 0, 0, 0, 0, 0], 7), Ok(()));
        assert_eq!(outcome(&[0, 7, 0xa8, 9, 0, 0, 0, 0, 0, 0, 0, 0], 7), Err(Refusal::NotZone));
        assert!(outcome(&[0, 7, 0xa8, 5, 0, 0, 0, 0, 0, 0, 0, 0], 7).is_err() && outcome(b"", 7).is_err());
    }
}
