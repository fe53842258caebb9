//! Deterministic seed corpora. Without them, few inputs would get past format verification.

use std::collections::HashMap;
use std::hash::Hash;
use std::mem::discriminant;
use std::path::Path;
use std::sync::Arc;

use arbitrary::Unstructured;
use nervix_wire::types::{ClientMessage, RowSchema, ServerBody, ServerMessage, SubscriptionHandle};
use nervix_wire::*;

use crate::samples::Sample;
use crate::{engine, generators};

/// Each target with its seed generator.
pub const TARGETS: &[(&str, fn() -> Vec<Vec<u8>>)] = &[
    ("server", server),
    ("client", client),
    ("archives", archives),
    ("rows", rows),
    ("reassembler", || noise(0..200, 400)),
    ("framing", || noise(0..200, 200)),
    ("batch", batch),
    ("lang", statements),
    ("abi", || {
        crate::abi::scenarios().chain(noise(0..60, 4000)).collect()
    }),
    ("engine", || noise(0..100, 500)),
];

/// The seeds of one target.
pub fn for_target(target: &str) -> Vec<Vec<u8>> {
    let mut targets = TARGETS.iter().filter(|(name, _)| *name == target);
    targets.next().map_or_else(Vec::new, |(_, seeds)| seeds())
}

/// Writes the seeds of every target into a folder of its name.
pub fn write(corpus: &Path) -> std::io::Result<()> {
    for (target, seeds) in TARGETS {
        let folder = corpus.join(target);
        std::fs::create_dir_all(&folder)?;
        for (number, seed) in seeds().into_iter().enumerate() {
            std::fs::write(folder.join(format!("seed-{number:04}")), seed)?;
        }
    }
    Ok(())
}

/// Pseudorandom bytes (splitmix64).
pub fn bytes(number: u64, length: usize) -> Vec<u8> {
    let mut state = number.wrapping_mul(0xa076_1d64_78bd_642f);
    let words = std::iter::repeat_with(|| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    });
    words.flat_map(u64::to_le_bytes).take(length).collect()
}

fn noise(numbers: std::ops::Range<u64>, max_len: usize) -> Vec<Vec<u8>> {
    let count = numbers.end as usize;
    numbers
        .map(|number| bytes(number, max_len * (number as usize + 1) / count))
        .collect()
}

/// Prepends a tag byte.
fn tagged(tag: usize, rest: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![u8::try_from(tag).unwrap()];
    rest.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes
}

/// Keeps the first samples of each kind, then every sixteenth.
fn should_keep<K: Eq + Hash>(kinds: &mut HashMap<K, usize>, kind: K) -> bool {
    let count = kinds.entry(kind).or_default();
    *count += 1;
    *count <= 24 || (*count).is_multiple_of(16)
}

fn server() -> Vec<Vec<u8>> {
    let (mut frames, mut kinds) = (Vec::new(), HashMap::new());
    for message in ServerMessage::all() {
        let reply = match &message.body {
            ServerBody::Reply(reply) => Some(discriminant(&reply.body)),
            _ => None,
        };
        if !should_keep(&mut kinds, (discriminant(&message.body), reply)) {
            continue;
        }
        frames.push(encode_server(&message).unwrap());
    }
    frames
}

fn client() -> Vec<Vec<u8>> {
    let messages = ClientMessage::all();
    messages
        .map(|message| encode_client(&message).unwrap())
        .collect()
}

fn archives() -> Vec<Vec<u8>> {
    fn frames<T: Sample>(encode: fn(&T) -> Result<Vec<u8>, EncodeError>) -> Vec<Vec<u8>> {
        let mut kinds = HashMap::new();
        let messages = T::all().filter(|_| should_keep(&mut kinds, ()));
        messages.map(|message| encode(&message).unwrap()).collect()
    }
    [
        frames(encode_upload),
        frames(encode_upload_reply),
        frames(encode_backup_request),
        frames(encode_backup),
        frames(encode_restore),
        frames(encode_restore_reply),
    ]
    .concat()
}

/// Generator input for a schema and for its values.
fn generator_inputs(number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut all = bytes(number, 2048);
    let rest = all.split_off(40);
    (all, rest)
}

fn rows() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for number in 0..200 {
        let (schema_input, rest) = generator_inputs(number);
        let schema = generators::schema(&mut Unstructured::new(&schema_input)).unwrap();
        let u = &mut Unstructured::new(&rest);
        let handle = SubscriptionHandle {
            name: "s".into(),
            generation: 1,
        };
        let key = schema
            .branch
            .as_ref()
            .map(|branch| generators::cells(u, &branch.fields).unwrap());
        let rows: Vec<_> = (0..number % 4)
            .map(|_| generators::cells(u, &schema.fields).unwrap())
            .collect();
        // Encoding fails if there are no rows.
        if let Ok(frame) = encode_rows(
            &handle,
            &nervix_wire::Dialect::default(),
            key.as_deref(),
            &rows,
        ) {
            seeds.push(tagged(schema_input.len(), &[&schema_input, &frame]));
        }
        seeds.push(tagged(255, &[&bytes(number, 40 + number as usize)]));
    }
    seeds
}

fn stream(schema: &Arc<RowSchema>, number: u64, values: &[u8]) -> Vec<u8> {
    let mut u = Unstructured::new(&values[number as usize % 64..]);
    let original = generators::batch(&mut u, schema).unwrap();
    original.stream().unwrap().to_vec()
}

fn batch() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for number in 0..200 {
        let (schema_input, rest) = generator_inputs(number);
        let schema = Arc::new(RowSchema {
            fields: generators::fields(&mut Unstructured::new(&schema_input), false).unwrap(),
            branch: None,
        });
        let stream = stream(&schema, number, &rest);
        seeds.push(tagged(schema_input.len(), &[&schema_input, &stream]));
        seeds.push(tagged(255, &[&bytes(number, 40 + number as usize)]));
    }
    seeds
}

fn statements() -> Vec<Vec<u8>> {
    let statements = engine::STATEMENTS;
    let scripts = statements.chunks(3).map(|chunk| chunk.join("\n"));
    let singles = statements.iter().map(|&text| text.to_owned());
    singles.chain(scripts).map(String::into_bytes).collect()
}
