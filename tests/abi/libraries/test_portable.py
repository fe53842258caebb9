"""Features common to the bundled library and every generation of the official one."""

from __future__ import annotations

import ctypes
import importlib
import pickle
import signal
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow
import pytest
import trustme

from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support import TIMEOUT_S, BackgroundCall, interrupting_thread_checks, wait
from tests.support.plexus import for_protocol

ROWS = [{"item": "lamp", "cents": 4200}, {"item": "h\u00e9\0", "cents": -(2**63)}]
FIELDS = "item STRING, cents I64"
HOUR_NS = 3600 * 10**9


def needs_options(nervix: Any) -> Any:
    if nervix.library().bundled or nervix.library().generation > 1:
        return nullcontext()
    return pytest.raises(nervix.errors.UnsupportedError)


def first(events: Any, kind: type) -> Any:
    return next(event for event in events if isinstance(event, kind))


def find_schemas(session: Any, *names: str) -> list[str]:
    """Return the names that belong to a schema."""
    return [
        name
        for name in names
        if session.execute(f"SHOW CREATE SCHEMA {name};", check=False).completed
    ]


def test_credentials(nervix: Any, protocol: str | None) -> None:
    with LoopbackNode(password="sesame", protocol=protocol) as node:
        nervix.connect(node.uri, password="sesame").close()
        with pytest.raises(nervix.ConnectError) as caught:
            nervix.connect(node.uri, username="default", password="wrong")
    assert caught.value.unauthenticated is (True if nervix.library().bundled else None)


@pytest.mark.parametrize(
    ("server", "password", "options"),
    [
        ("127.0.0.1:1", "sesame", {}),
        ("127.0.0.1:1", "sesame", {"retry_timeout": 1}),
        ("127.0.0.1:1", "sesame", {"retry_timeout": -1}),
        ("127.0.0.1:1", "sesame", {"timeout": 0}),
        ("127.0.0.1:1", "sesame\udcff", {}),
        ("nervix://ada:sesame@127.0.0.1:1", "", {}),
        ("nervix://ada:sesame@127.0.0.1:1", "", {"domain": "not a name"}),
        ("nervix://ada:sesame@127.0.0.1:1", "", {"ca_file": "ours.pem"}),
        ("nervixs://ada:sesame@127.0.0.1:1", "", {"ca_file": "missing.pem"}),
        ("nervix://ada:sesame@127.0.0.1:1?retry_timeout=soon", "", {}),
        ("nervix://ada:sesame/@127.0.0.1:1", "", {}),
    ],
    ids=ascii,
)
def test_failed_connect_has_the_password_in_no_variable(
    nervix: Any, monkeypatch: pytest.MonkeyPatch, server: str, password: str, options: Any
) -> None:
    """Error reporters send the variables of every frame, also those of chained exceptions."""
    monkeypatch.setenv("NERVIX_SERVER", server)
    monkeypatch.setenv("NERVIX_PASSWORD", password)
    with pytest.raises(nervix.Error) as raised:
        nervix.connect(**options)
    error: BaseException | None = raised.value
    while error is not None:
        for frame, _ in traceback.walk_tb(error.__traceback__):
            assert frame.f_globals is globals() or "sesame" not in repr(frame.f_locals), frame
        error = error.__cause__ or error.__context__


def test_seeds_and_timeouts(nervix: Any, node: LoopbackNode) -> None:
    with needs_options(nervix):
        nervix.connect(["http://127.0.0.1:1", node.uri]).close()
    with needs_options(nervix):
        nervix.connect(node.uri, request_timeout=61, retry_timeout=62, archive_timeout=63).close()
        if not nervix.library().bundled:
            library = ctypes.CDLL(nervix.library().path)
            timeouts = (ctypes.c_uint64 * 5).in_dll(library, "imitation_timeouts")
            assert timeouts[2:] == [61_000, 62_000, 63_000]


@pytest.mark.parametrize("servers", ["127.0.0.2", "http://127.0.0.2/", "127.0.0.2:1,127.0.0.2"])
def test_default_port(nervix: Any, servers: str) -> None:
    options = needs_options(nervix) if "," in servers else nullcontext()
    with options, pytest.raises(nervix.ConnectError, match=r"127\.0\.0\.2:47391"):
        nervix.connect(servers)


def test_tls(nervix: Any, tmp_path: Path) -> None:
    ca = trustme.CA()
    ca_file = tmp_path / "ca.pem"
    pem = tmp_path / "node.pem"
    ca.cert_pem.write_to_path(ca_file)
    ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    with LoopbackNode(tls_cert=pem, tls_key=pem) as node, needs_options(nervix):
        nervix.connect(node.uri, ca_file=ca_file).close()
        with pytest.raises(nervix.ConnectError):
            nervix.connect(node.uri, ca_file=tmp_path / "other.pem")
        with pytest.raises(nervix.InvalidArgumentError):
            nervix.connect(node.uri, ca_file=tmp_path / "missing.pem")
        if not nervix.library().bundled:  # The bundled library caches the system's certificates.
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("SSL_CERT_FILE", str(ca_file))
                nervix.connect(node.uri).close()
                nervix.connect(["http://127.0.0.1:1", node.uri]).close()


def test_commands(nervix: Any, session: Any) -> None:
    for timeout in (None, 60, 86_400, 86_401, 1e12):
        outcome = session.execute("SHOW CREATE RELAY sales;", domain="shop", timeout=timeout)
        assert "sales" in outcome.message
    assert pickle.loads(pickle.dumps(outcome)) == outcome
    assert all([repr(outcome), outcome._repr_html_(), repr(session)])
    with pytest.raises(nervix.CommandFailed, match="missing"):
        session.execute("SHOW CREATE RELAY missing;")
    with pytest.raises(nervix.InvalidArgumentError):
        session.execute("LOOKUP $1 $2;", [1])


@pytest.mark.rule("X-1")
def test_scripts(nervix: Any, session: Any) -> None:
    session.run_script("USE simulation; BEGIN; CREATE SCHEMA one (n I64); COMMIT;")
    with pytest.raises(nervix.CommandFailed):
        session.run_script("BEGIN; CREATE SCHEMA reverted (n I64); NONSENSE; COMMIT;")
    with pytest.raises(nervix.CommandFailed):
        session.run_script("CREATE SCHEMA two (n I64); NONSENSE;")
    assert session.domain == "simulation"
    assert find_schemas(session, "one", "reverted", "two") == ["one", "two"]


def test_script_reverts_only_its_own_transaction(nervix: Any, session: Any) -> None:
    with pytest.raises(nervix.CommandFailed):
        session.run_script("BEGIN; CREATE SCHEMA reverted (n I64); BEGIN;")
    session.execute("BEGIN;")
    session.execute("CREATE SCHEMA kept (n I64);")
    with pytest.raises(nervix.CommandFailed):
        session.run_script("BEGIN; COMMIT;")
    session.execute("COMMIT;")
    assert find_schemas(session, "kept", "reverted") == ["kept"]


def test_explicit_domain_during_use(nervix: Any, session: Any) -> None:
    uses = BackgroundCall(lambda: [session.use(name) for name in ["shop", "simulation"] * 30])
    refusals = () if nervix.library().bundled else (nervix.errors.UnsupportedError,)
    for _ in range(5):
        with suppress(*refusals):  # But it never looks in the wrong domain.
            session.open_producer("till", domain="shop").close()
    uses.result()


def test_rows_follow_use(nervix: Any, node: LoopbackNode) -> None:
    with nervix.connect(node.uri) as session:
        assert session.domain is None
        with session.open_producer("till", FIELDS, domain="shop") as till:
            assert (till.domain, session.domain) == ("shop", None)
        session.use("simulation")
        session.execute("// comment\n use SHOP")
        session.execute("BEGIN;")
        assert not session.execute("USE simulation;", check=False).completed
        session.execute("REVERT;")
        with session.open_producer("till") as till:
            assert till.domain == "shop"
            assert till.send(ROWS).completed


def test_rerun_takes_effect_again(session: Any) -> None:
    use, domains = session.prepare("USE simulation;"), session.prepare("LIST DOMAINS;")
    attach, detach = (session.prepare(f"{verb} DOMAIN CLOCK;") for verb in ("ATTACH", "DETACH"))
    create = session.prepare("CREATE SUBSCRIPTION watch TO sales;")
    delete = session.prepare("DELETE SUBSCRIPTION watch;")
    generations = set()
    for name in ("north", "south"):
        use.run()
        assert session.domain == "simulation"
        session.use("shop")
        session.execute(f"CREATE UNPACED DOMAIN {name};")
        assert name in domains.run().message
        attach.run()
        assert session.domain_clock() is not None
        detach.run()
        assert session.domain_clock() is None
        generations.add(create.run().subscription.generation)
        delete.run()
        assert not session.execute("DELETE SUBSCRIPTION watch;", check=False).completed
    assert len(generations) == 2


def test_rerun_of_changed_upload_fails(session: Any, tmp_path: Path) -> None:
    session.execute("CREATE RESOURCE prices;")
    upload = session.prepare("UPLOAD RESOURCE prices VERSION $1;", [str(tmp_path)])
    for content, completed in [("a", True), ("a", True), ("b", False)]:
        (tmp_path / "prices.csv").write_text(content)
        assert upload.run(check=False).completed == completed


def test_events(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.run_script("CREATE RELAY spare SCHEMA sale UNBRANCHED;")
    session.execute("CREATE SUBSCRIPTION watch TO spare WHERE input.item = $1;", ["lamp"])
    node.publish("spare", ROWS, domain="shop")
    assert session.next_event().rows() == ROWS[:1]
    node.control("refuse_subscribe", message="not now", refusal="NameInUse")
    node.control("cut")
    interrupted, refused = session.next_event(), session.next_event()
    assert (interrupted.kind.name, refused.kind.name) == ("INTERRUPTED", "RESTORATION_FAILED")
    wait(node, frames={"out": {"SubscribeOutcome": 3}})
    session.execute("DROP RELAY spare;")
    ended = session.next_event()
    if nervix.library().bundled or nervix.library().generation == 3:
        assert (refused.message, ended.reason.name) == ("not now", "RELAY_REMOVED")
        assert refused.cause.name == "NAME_IN_USE"
        assert refused.retry_after > 0
    else:
        assert (refused.message, ended.reason) == (None, None)


def test_upload_failure(nervix: Any, session: Any, tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text("a")
    outcome = session.execute("UPLOAD RESOURCE typo VERSION $1;", [str(tmp_path)], check=False)
    reported = nervix.library().bundled or nervix.library().generation == 3
    with nullcontext() if reported else pytest.raises(nervix.errors.UnsupportedError):
        assert outcome.upload_failure.name == "RESOURCE_NOT_DECLARED"


def test_refused_clock_restoration(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.execute("ATTACH DOMAIN CLOCK;")
    node.control("reject", kind="AttachDomainClockRequest", reason="ServerBusy", count=1000)
    node.control("cut")
    events = iter(session.next_clock_event, None)
    first(events, nervix.ClockGap)
    gap = first(events, nervix.ClockGap)
    if nervix.library().bundled or nervix.library().generation == 3:
        assert gap.cause.name == "REJECTED"
        assert gap.retry_after > 0
    else:
        assert (gap.cause, gap.retry_after) == (None, None)


def test_clock_events(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.run_script("USE simulation; ATTACH DOMAIN CLOCK;")
    tick = first(iter(session.next_clock_event, None), nervix.ClockTick)
    assert session.domain_clock().tick.id >= tick.id
    session.use("shop")
    with session.attach_clock() as clock:
        session.execute("STOP;")
        changed = clock.next()
        assert (changed.domain, changed.state.name) == ("shop", "STOPPED")
        assert session.next_clock_event().domain == "simulation"
        session.use("simulation")
    assert (list(clock), session.domain_clock("shop")) == ([], None)
    with nervix.connect(node.uri, domain="missing") as lost, pytest.raises(nervix.RejectedError):
        lost.attach_clock()


def test_interrupted_reads_lose_nothing(nervix: Any, node: LoopbackNode, session: Any) -> None:
    def read_again(read: Any, module: Any, wrapper: str) -> Any:
        interruption = patch.object(module, wrapper, side_effect=KeyboardInterrupt)
        with interruption, pytest.raises(KeyboardInterrupt):
            read(timeout=TIMEOUT_S)
        return read(timeout=0)

    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    with session.open_consumer("ledger") as ledger:
        node.publish("sales", ROWS[:1], domain="shop")
        assert read_again(session.next_event, nervix._sync.session, "read_event").rows() == ROWS[:1]
        with read_again(ledger.next, nervix._sync.consumer, "Delivery") as delivery:
            assert delivery.rows() == ROWS[:1]
    clock = session.attach_clock()
    next_event = partial(read_again, clock.next, nervix._sync.clock, "read_clock_event")
    session.execute("STOP;")
    assert isinstance(next_event(), nervix.ClockChanged)
    node.control("remove_domain", domain="shop")
    assert isinstance(next_event(), nervix.ClockEnded)


def test_session_reader_leaves_events_to_clock(nervix: Any, session: Any) -> None:
    cancel = nervix.CancelToken()
    read = BackgroundCall(lambda: session.next_clock_event(cancel=cancel))
    with session.attach_clock() as clock:
        session.execute("STOP;")
        assert clock.next(timeout=TIMEOUT_S).state.name == "STOPPED"
        cancel.trigger()
        with pytest.raises(nervix.CancelledError):
            read.result()
        session.execute("START;")
        assert clock.next(timeout=TIMEOUT_S).generation == 2


@pytest.mark.usefixtures("patient_clean_up")
def test_exception_detaches_clock(session: Any) -> None:
    with suppress(KeyError), session.attach_clock() as clock:
        raise KeyError
    assert BackgroundCall(lambda: list(clock)).result() == []


def test_interrupted_detach_ends_clock(nervix: Any, node: LoopbackNode, session: Any) -> None:
    clock = session.attach_clock()
    cancel = nervix.CancelToken()
    node.control("delay", kind="DetachDomainClockRequest", when="after")
    detach = BackgroundCall(lambda: session.execute("DETACH DOMAIN CLOCK;", cancel=cancel))
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError):
        detach.result()
    node.control("release")
    assert BackgroundCall(lambda: list(clock)).result() == []


def test_ended_clock_leaves_a_later_attachment_alone(nervix: Any, session: Any) -> None:
    clock = session.attach_clock()
    session.execute("DETACH DOMAIN CLOCK;")
    with session.attach_clock() as later:
        clock.close()
        assert later.read().domain == clock.domain
        with pytest.raises(nervix.ClosedError):
            clock.read()


def test_sleep_waits_during_outage(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.execute("ATTACH DOMAIN CLOCK;")
    reading = session.domain_clock()
    node.control("accept", mode="refuse")
    node.control("cut")
    first(iter(session.next_clock_event, None), nervix.ClockGap)
    with pytest.raises(nervix.DeadlineError):
        reading.sleep_until(reading.logical_time_at(), timeout=0.05)


def test_sleep_until(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.use("simulation")
    with session.attach_clock("simulation") as clock:
        reading = session.domain_clock("simulation")
        target = reading.logical_time_at() + 10**7
        assert reading.sleep_until(target)
        assert reading.logical_time_at() >= target
        with pytest.raises(nervix.DeadlineError):
            reading.sleep_until(target + HOUR_NS, timeout=0.01)
        node.control("cut")
        first(clock, nervix.ClockGap)
        first(clock, nervix.ClockChanged)
        assert reading.sleep_until(target)
        sleep = BackgroundCall(lambda: reading.sleep_until(target + HOUR_NS))
        node.control("execute", domain="simulation", statement="STOP;")
        assert sleep.result() is False


def test_producer_past_credit_from_threads(session: Any) -> None:
    with session.open_producer("till", credit_batches=2) as till, ThreadPoolExecutor(6) as pool:
        submissions = [till.submit(ROWS) for _ in range(10)]
        outcomes = list(pool.map(till.send, [ROWS] * 40))
        assert all(outcome.completed for outcome in outcomes)
        assert all(submission.result().completed for submission in submissions)


def test_journal(nervix: Any, session: Any, tmp_path: Path) -> None:
    verdicts = importlib.import_module("nervix_ffi.verdicts")
    till = session.open_producer("till", credit_batches=2)
    bundled = nervix.library().bundled
    with verdicts.WriteJournal(tmp_path / "journal") as journal, nervix.Selector() as selector:
        for use in (
            lambda: journal.resume(till),
            lambda: journal.resume(session),
            lambda: journal.submit(till, ROWS).wait(timeout=TIMEOUT_S),
            lambda: journal.execute(session, "CREATE SCHEMA mine (n I64);").wait(timeout=TIMEOUT_S),
            lambda: selector.add(nervix.InFlight(till)),
        ):
            with nullcontext() if bundled else pytest.raises(nervix.errors.UnsupportedError):
                use()
        assert journal.pending() == []


def test_invalid_batch_is_not_sent(nervix: Any, session: Any) -> None:
    with session.open_producer("till") as till:
        count = till.grant.max_batch_rows + 1
        too_long = pyarrow.table({"item": [""] * count, "cents": [0] * count})
        other_schema = nervix.Batch.from_data(nervix.Schema("n I64"), [{"n": 1}])
        for batch in (too_long, other_schema):
            with pytest.raises(nervix.InvalidArgumentError):
                till.submit(batch)


def test_load_and_consume(session: Any) -> None:
    table = pyarrow.table({"item": ["lamp"] * 2000, "cents": range(2000)})
    with (
        session.open_consumer("ledger") as ledger,
        session.open_producer("till", credit_batches=2, credit_bytes=8192) as till,
    ):
        assert till.load(table).completed
        received: list[int] = []
        while len(received) < len(table):
            with ledger.next() as delivery:
                received += delivery.batch().to_arrow()["cents"].to_pylist()
    assert sorted(received) == list(range(2000))


def test_arrow_round_trip(nervix: Any, protocol: str | None) -> None:
    fields = "n U64, raw BYTES OPTIONAL, tags VEC<STRING>, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL"
    rows = [
        {"n": 2**64 - 1, "raw": b"\0\xff", "tags": ["h\u00e9", ""], "spans": None},
        {
            "n": 0,
            "raw": None,
            "tags": [],
            "spans": [[nervix.Timestamp(n), nervix.Timestamp(2)] for n in (1, 3)],
        },
    ]
    graph = SHOP_GRAPH.read_text().replace("item STRING, cents I64", fields)
    with (
        LoopbackNode(load=for_protocol(graph, protocol), protocol=protocol) as node,
        nervix.connect(node.uri, domain="shop") as session,
        session.open_consumer("ledger", fields) as ledger,
        session.open_producer("till") as till,
    ):
        table = nervix.Batch.from_data(till.schema, rows).to_arrow()
        data = table
        for _ in range(2):
            till.send(data)
            with ledger.next() as delivery:
                data = delivery.batch()
            assert (data.rows(), data.to_arrow()) == (rows, table)
        with pytest.raises(nervix.InvalidArgumentError):
            till.send(table.drop_columns("n"))


def test_close_with_triggered_token(nervix: Any, node: LoopbackNode, session: Any) -> None:
    cancel = nervix.CancelToken()
    cancel.trigger()
    endpoints = session.open_producer("till"), session.open_consumer("ledger")
    for endpoint in endpoints:
        with suppress(nervix.CancelledError):  # The server may answer first.
            endpoint.close(cancel=cancel)
    wait(node, producers={"exactly": 0}, consumers={"exactly": 0})


def test_backup_and_restore(session: Any, tmp_path: Path) -> None:
    path = tmp_path / "shop.backup"
    backup = session.execute("BACKUP DOMAIN TO $1;", [str(path)]).backup
    assert (backup.total_bytes, len(backup.digest)) == (path.stat().st_size, 64)
    restore = session.execute("RESTORE DOMAIN shop AS clone FROM $1;", [str(path)]).restore
    assert (restore.domain_count, restore.resource_versions, restore.models) == (1, 0, 4)
    assert (restore.dry_run, restore.failed) == (False, False)


def test_timeout_then_recovery(nervix: Any, node: LoopbackNode, session: Any) -> None:
    node.control("delay", kind="CommandRequest", when="after")
    execution = session.prepare("CREATE SCHEMA late (n I64);")
    cancel = nervix.CancelToken()
    run = BackgroundCall(lambda: execution.run(cancel=cancel))
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError):
        run.result()
    node.control("release")
    assert execution.run().completed
    with pytest.raises(nervix.DeadlineError):
        session.next_event(timeout=0.01)


@pytest.mark.parametrize("end", ["token", "loss"])
@pytest.mark.parametrize("kind", ["Command", "SubmitBatch", "SettleEmitterBatch"])
def test_ended_wait_for_an_outcome_is_uncertain(
    nervix: Any, node: LoopbackNode, session: Any, kind: str, end: str
) -> None:
    with session.open_producer("till") as till, session.open_consumer("ledger") as ledger:
        node.publish("sales", ROWS, domain="shop")
        with closing(ledger.next(timeout=TIMEOUT_S)) as delivery:
            call = {
                "Command": partial(session.execute, "CREATE SCHEMA late (n I64);"),
                "SubmitBatch": partial(till.send, ROWS),
                "SettleEmitterBatch": delivery.ack,
            }[kind]
            node.control("delay", kind=f"{kind}Request", when="after")
            cancel = nervix.CancelToken()
            waiting = BackgroundCall(lambda: call(cancel=cancel))
            wait(node, held=1)
            if end == "token":
                cancel.trigger()
            elif kind == "Command":  # It would outlast a lost connection.
                session.close()
            else:
                node.control("cut")
            with pytest.raises(nervix.UncertainError):
                waiting.result()
            node.control("release")


def test_ctrl_c(node: LoopbackNode, session: Any) -> None:
    def interrupt() -> None:
        wait(node, parked_reads=1)
        signal.raise_signal(signal.SIGINT)

    with session.open_consumer("ledger") as ledger:
        with suppress(KeyboardInterrupt), interrupting_thread_checks():  # An earlier Ctrl-C.
            session.execute("SHOW CLUSTER STATUS;")
        assert threading.main_thread().is_alive()
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            ledger.next()
        node.publish("sales", ROWS, domain="shop")
        with ledger.next(timeout=TIMEOUT_S) as delivery:
            assert delivery.rows() == ROWS


def test_close_ends_waits_and_connections(nervix: Any, node: LoopbackNode, session: Any) -> None:
    clock = session.attach_clock()
    reads = [BackgroundCall(session.next_event), BackgroundCall(clock.next)]
    session.close()
    for read in reads:
        with pytest.raises(nervix.ClosedError):
            read.result()
    wait(node, sessions={"exactly": 0})
