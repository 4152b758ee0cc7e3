use std::sync::Arc;

use crate::store::{ChunkPin, Entry, Store};

/// Returns deterministic, incompressible bytes.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Returns a layer with 2,000 files of 10 KB. `inserted` is added to one in the middle.
fn layer(mtime: u64, inserted: &[u8]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for number in 0..2_000 {
        let content =
            [noise(number, 10_000), if number == 1_000 { inserted.to_vec() } else { Vec::new() }].concat();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mtime(mtime);
        let name = format!("node_modules/{}/index.js", "long-name".repeat(number as usize % 20 + 1));
        archive.append_data(&mut header, name, content.as_slice()).expect("appended");
    }
    archive.into_inner().expect("finished")
}

fn with_pin(test: impl FnOnce(&ChunkPin)) {
    let dir = tempfile::tempdir().expect("a directory");
    test(&ChunkPin::new(Arc::new(Store::open(dir.path().to_owned()).expect("opened"))));
}

/// Stores a file and checks that it reads back unchanged.
fn round_trip(pin: &ChunkPin, mut file: &[u8]) -> Entry {
    let expected = file;
    let entry = pin.write_file(&mut file).expect("stored");
    let mut actual = Vec::new();
    pin.read_file(&entry, &mut actual).expect("read");
    assert!(
        actual == expected && entry.size == expected.len() as u64,
        "a file of {} bytes changed",
        expected.len()
    );
    entry
}

#[test]
fn rebuilt_layer_adds_little_although_every_file_has_a_new_time() {
    with_pin(|pin| {
        round_trip(pin, &layer(1_000, b""));
        let first_bytes = pin.new_bytes();
        round_trip(pin, &layer(2_000, &[b'x'; 700]));
        let added_bytes = pin.new_bytes() - first_bytes;
        assert!(first_bytes > 20_000_000 && added_bytes < 2_200_000, "{first_bytes}, then {added_bytes}");
    });
}

#[test]
fn any_file_survives_the_round_trip() {
    let layer = &layer(1, b"")[..100_000];
    let mut oversized = layer.to_vec();
    oversized[124..136].fill(b'7');
    let with_garbage = [&layer[..512], &noise(1, 50_000)].concat();
    with_pin(|pin| {
        for length in [0, 1, 511, 512, 513, 10_512, 10_752, 10_753, 100_000] {
            round_trip(pin, &layer[..length]);
        }
        round_trip(pin, &oversized);
        round_trip(pin, &with_garbage);
        assert!(round_trip(pin, &vec![0; 5 << 20]).headers.is_empty());
    });
}
