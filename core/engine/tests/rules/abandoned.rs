//! Cleanup after a caller stops waiting for an open or a close.

use nervix_engine::{CallId, ErrorKind, ExecutionId, Stop};

use crate::common::frames::*;
use crate::harness::Bench;

fn give_up(bench: &mut Bench, call: CallId, execution: ExecutionId) {
    bench.stop(call, Stop::Deadline);
    bench.fails(call, ErrorKind::Deadline);
    bench.abandon(execution);
    bench.engine.release(execution);
}

#[test]
fn late_subscription_is_deleted() {
    let (mut bench, conn) = Bench::connected();
    let (call, execution, _) = bench.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = bench.subscribe(conn);
    give_up(&mut bench, call, execution);
    bench.all_sent(conn);
    bench.reply(conn, id, opened("s", 1, numbers()));
    assert_eq!(bench.unsubscribe(conn).1, "s");
}

#[test]
fn late_clock_is_detached() {
    let (mut bench, conn) = Bench::connected();
    let (call, execution, _) = bench.execute("ATTACH DOMAIN CLOCK;");
    let (id, _) = bench.clock_attach(conn);
    give_up(&mut bench, call, execution);
    bench.all_sent(conn);
    bench.reply(conn, id, clock_attached("d", clock(7, paced())));
    let (id, _) = bench.clock_detach(conn);
    bench.reply(conn, id, clock_detached("d"));
    assert!(bench.engine.domain_clock("d").is_none());
}

#[test]
fn postponed_detach_yields_to_a_new_reader() {
    for has_new_reader in [false, true] {
        let (mut bench, conn) = Bench::connected();
        let (call, attach, _) = bench.execute("ATTACH DOMAIN CLOCK;");
        let (id, _) = bench.clock_attach(conn);
        bench.reply(conn, id, clock_attached("d", clock(7, paced())));
        bench.outcome(call);
        bench.engine.release(attach);

        let (call, _, reference) = bench.execute("START;");
        let (detach, _) = bench.prepare("DETACH DOMAIN CLOCK;");
        bench.abandon(detach);
        if has_new_reader {
            bench.engine.hold_clock("d").unwrap();
        }
        bench.complete(conn, call, &reference);
        assert_eq!(bench.all_sent(conn).len(), usize::from(!has_new_reader));
    }
}
