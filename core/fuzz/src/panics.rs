//! Makes every panic fatal, even a caught one, except where arrow-rs is known to panic.

use std::cell::Cell;
use std::io::Write;
use std::panic::PanicHookInfo;
use std::sync::Once;

use nervix_loopback::fuzz::THREAD_NAME;

thread_local! {
    static MAY_PANIC: Cell<bool> = const { Cell::new(false) };
}

/// Installs the panic hook.
pub fn watch() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !MAY_PANIC.get() && !is_in_node_decoder(panic) {
                // The test harness would lose captured output in the abort.
                let _ = writeln!(std::io::stderr(), "{panic}");
                before(panic);
                std::process::abort();
            }
        }));
    });
}

/// Runs code that passes malformed data to arrow-rs and reports its panics as errors.
pub fn tolerate<T>(body: impl FnOnce() -> T) -> T {
    watch();
    MAY_PANIC.set(true);
    let result = body();
    MAY_PANIC.set(false);
    result
}

/// The node does the same with submitted batches, on its own thread.
fn is_in_node_decoder(panic: &PanicHookInfo<'_>) -> bool {
    let is_in_arrow = panic
        .location()
        .is_some_and(|location| location.file().contains("arrow-"));
    is_in_arrow && std::thread::current().name() == Some(THREAD_NAME)
}
