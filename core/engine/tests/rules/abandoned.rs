//! Cleanup after a caller stops waiting for an open or a close.

use nervix_engine::{CallId, ErrorKind, ExecutionId, Stop};

use crate::common::frames::*;
use crate::harness::Harness;

fn give_up(harness: &mut Harness, call: CallId, execution: ExecutionId) {
    harness.stop(call, Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    harness.abandon_open(execution);
    harness.engine.release(execution);
}

#[test]
fn late_subscription_is_deleted() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    give_up(&mut harness, call, execution);
    harness.all_sent(conn);
    harness.reply(conn, id, opened("s", 1, numbers()));
    assert_eq!(harness.expect_unsubscribe(conn).1, "s");
}

#[test]
fn late_clock_is_detached() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute("ATTACH DOMAIN CLOCK;");
    let (id, _) = harness.expect_clock_attach(conn);
    give_up(&mut harness, call, execution);
    harness.all_sent(conn);
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    let (id, _) = harness.expect_clock_detach(conn);
    harness.reply(conn, id, clock_detached("d"));
    assert!(harness.engine.domain_clock("d").is_none());
}

#[test]
fn postponed_detach_yields_to_new_reader() {
    for has_new_reader in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let (call, attach, _) = harness.execute("ATTACH DOMAIN CLOCK;");
        let (id, _) = harness.expect_clock_attach(conn);
        harness.reply(conn, id, clock_attached("d", clock(7, paced())));
        harness.outcome(call);
        harness.engine.release(attach);

        let (call, _, reference) = harness.execute("START;");
        let (detach, _) = harness.prepare("DETACH DOMAIN CLOCK;");
        harness.abandon_open(detach);
        if has_new_reader {
            harness.engine.add_clock_reader("d").unwrap();
        }
        harness.complete(conn, call, &reference);
        assert_eq!(harness.all_sent(conn).len(), usize::from(!has_new_reader));
    }
}
