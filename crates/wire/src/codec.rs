//! Encodes the payloads that protobuf messages carry as opaque bytes. The encoding is MessagePack with field
//! names, so that other Temps versions can decode them.
//!
//! All functions here use the same reader type and the same writer type, to keep the binary small. Serde compiles
//! a type's codec again for each reader or writer type, and the codec of the cluster state is large.

use std::io::{self, BufReader, BufWriter, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use temps_core::model::ClusterState;

/// Maximum nesting depth; our own types stay far below it.
const MAX_DEPTH: usize = 64;

/// Size of the I/O buffer that `encode` and `decode` use. It is large enough for most log entries.
const VALUE_BUFFER_BYTES: usize = 768;

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is corrupt, nested too deeply, or of a different type.
    #[error("cannot decode the value: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    #[error("{0} unexpected trailing bytes after the value")]
    Trailing(u64),
}

#[must_use]
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(value, BufWriter::with_capacity(VALUE_BUFFER_BYTES, &mut bytes));
    bytes
}

/// Encodes the cluster state into a writer that cannot fail, such as an in-memory buffer.
///
/// # Panics
/// If the writer returns an error.
pub fn encode_state(state: &ClusterState, writer: &mut dyn Write) {
    write(state, BufWriter::new(writer));
}

/// Decodes a value.
///
/// # Errors
/// [`DecodeError`] if the input is not exactly one value of type `T`.
pub fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, DecodeError> {
    read(BufReader::with_capacity(VALUE_BUFFER_BYTES, &mut bytes))
}

/// Decodes the cluster state from a reader, without holding all of the input in memory.
///
/// # Errors
/// [`DecodeError`] if reading fails, or the input is not exactly one state.
pub fn decode_state(reader: &mut dyn Read) -> Result<ClusterState, DecodeError> {
    read(BufReader::new(reader))
}

fn write<T: Serialize + ?Sized>(value: &T, mut writer: BufWriter<&mut dyn Write>) {
    rmp_serde::encode::write_named(&mut writer, value)
        .expect("encoding a type that derives Serialize cannot fail");
    writer.flush().expect("the writer cannot fail");
}

fn read<T: DeserializeOwned>(reader: BufReader<&mut dyn Read>) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::new(reader);
    deserializer.set_max_depth(MAX_DEPTH);
    let value = T::deserialize(&mut deserializer)?;
    match io::copy(deserializer.get_mut(), &mut io::sink())
        .map_err(rmp_serde::decode::Error::InvalidDataRead)?
    {
        0 => Ok(value),
        trailing_len => Err(DecodeError::Trailing(trailing_len)),
    }
}

#[cfg(test)]
mod tests {
    use temps_core::command::{Command, Outcome, Reply, Resource};
    use temps_core::model::{ClusterState, DeploymentId, Spec};

    use super::{DecodeError, decode, decode_state, encode};

    #[test]
    fn values_round_trip() {
        let spec = Spec {
            variables: [("A".to_owned(), temps_core::model::Redacted("b\0\u{1f600}".to_owned()))].into(),
            ..Spec::default()
        };
        assert_eq!(decode::<Spec>(&encode(&spec)).unwrap(), spec);
        let reply = Reply { index: u64::MAX, outcome: Outcome::Done(Resource::Deployment(DeploymentId(42))) };
        assert_eq!(decode::<Reply>(&encode(&reply)).unwrap(), reply);
        let command = Command::CreateProject { name: "shop".to_owned() };
        assert_eq!(decode::<Command>(&encode(&command)).unwrap(), command);
    }

    #[test]
    fn rejects_malformed_input() {
        let valid_bytes = encode(&Command::CreateProject { name: "shop".to_owned() });
        for end in 0..valid_bytes.len() {
            assert!(decode::<Command>(&valid_bytes[..end]).is_err(), "cut at {end}");
        }
        for index in 0..valid_bytes.len() {
            for bit in 0..8 {
                let mut corrupt_bytes = valid_bytes.clone();
                corrupt_bytes[index] ^= 1 << bit;
                // Some bit flips only change the project name; the others must cause an error rather than a
                // panic.
                let _ = decode::<Command>(&corrupt_bytes);
            }
        }
        // Hostile input: an array that claims four billion elements, and ten thousand nested arrays.
        assert!(decode::<Vec<u8>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(decode::<Command>(&[0x91; 10_000]).is_err());
        let mut padded_bytes = valid_bytes;
        padded_bytes.push(0xc0);
        assert!(matches!(decode::<Command>(&padded_bytes), Err(DecodeError::Trailing(1))));
        let padded_state = [encode(&ClusterState::default()), vec![0xc0]].concat();
        assert!(matches!(decode_state(&mut &*padded_state), Err(DecodeError::Trailing(1))));
    }
}
