#![no_main]

libfuzzer_sys::fuzz_target!(
    // The node catches Arrow's panics, but libFuzzer's hook would abort first. A panic that
    // reaches the fuzzer still aborts.
    init: drop(std::panic::take_hook()),
    |data: &[u8]| nervix_fuzz::publish::run(data)
);
