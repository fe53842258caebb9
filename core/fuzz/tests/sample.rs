//! Runs each fuzz target on its seeds and a few mutations, without libFuzzer.

use nervix_fuzz::seeds::{self, bytes};

/// Mutations per seed.
const MUTATIONS: u64 = 5;

fn mutate(seed: &[u8], number: u64) -> Vec<u8> {
    let (mut input, random_bytes) = (seed.to_vec(), bytes(number, 24));
    let (draws, _) = random_bytes.as_chunks();
    for draw in draws.iter().copied().map(u64::from_le_bytes) {
        if let Some(index) = draw.checked_rem(input.len() as u64) {
            input[index as usize] ^= (draw >> 56) as u8 | 1;
        }
    }
    input
}

macro_rules! samples {
    ($($target:ident)*) => { $(
        #[test]
        fn $target() {
            for (number, seed) in (0..).zip(seeds::for_target(stringify!($target))) {
                nervix_fuzz::$target::run(&seed);
                for change in 0..MUTATIONS {
                    nervix_fuzz::$target::run(&mutate(&seed, MUTATIONS * number + change));
                }
            }
        }
    )* };
}

samples!(archives batch client engine framing lang reassembler rows server);

#[test]
fn abi_reaches_every_function() {
    let unreached = nervix_fuzz::abi::unreached_functions(&seeds::for_target("abi"));
    assert!(unreached.is_empty(), "{unreached:?}");
}
