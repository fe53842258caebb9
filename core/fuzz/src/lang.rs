//! The client must route any text without a panic.

pub fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let mut engine = nervix_engine::Engine::new(nervix_engine::Config {
        seeds: Vec::new(),
        domain: None,
        request_timeout: std::time::Duration::from_nanos(1),
        retry_timeout: std::time::Duration::from_nanos(1),
        archive_timeout: std::time::Duration::from_nanos(1),
        seed: 0,
    });
    let now = nervix_engine::Now {
        mono: nervix_engine::Instant::from_nanos(1),
        unix_millis: 1,
    };
    let (execution, _) = engine
        .prepare(now, text, [0; 10], Default::default())
        .unwrap();
    engine.call(
        now,
        nervix_engine::CallId(1),
        nervix_engine::Call::Execute(execution),
    );
    while engine.poll_output().is_some() {}
}
