"""TLS: certificate verification, CA files and downgrade protection."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import nervix_ffi
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackError, LoopbackNode
from tests.faults.certificates import CREDENTIALS, CertificateAuthority
from tests.support import (
    DOMAIN,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    counts,
    is_gap,
    next_event,
    publish,
    read_ids,
    wait,
)
from tests.support.proxy import RST, FaultPlan, Proxy


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path / "ours")


@pytest.fixture
def other_ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path / "theirs")


@pytest.fixture
def secure(ca: CertificateAuthority) -> Iterator[LoopbackNode]:
    with ca.node() as loopback:
        yield loopback


def assert_safe_message(error: BaseException) -> None:
    """Check that the message is one line and omits the password."""
    assert CREDENTIALS["password"] not in str(error)
    assert "\n" not in str(error)


def assert_no_requests(node: LoopbackNode) -> None:
    """Check that the node saw a connection, but no request or credentials."""
    stats = wait(node, connections={"exactly": 0}, connections_opened=1)
    assert stats["sessions"]["opened"] == 0
    assert stats["calls"]["unauthenticated"] == 0


# ---- trusted servers


@pytest.mark.rule("T-2", "T-4", "D-1", "D-5", "X-7")
def test_tls_session_survives_redirects_and_cuts(ca: CertificateAuthority) -> None:
    with ca.node(3) as cluster:
        assert all(uri.startswith("https://127.0.0.1:") for uri in cluster.uris)
        follower = cluster.followers[0]
        with connect(cluster, follower, ca_file=ca.file, **CREDENTIALS) as session:
            # The follower redirects to the leader, whose address is https too.
            created = session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
            assert count_executions(cluster, created.reference) == 1
            subscription = session.subscribe("readings")
            publish(cluster, 1, 2, 3)
            assert read_ids(subscription, 3) == [1, 2, 3]
            # A reply and rows of many TLS records.
            node_rows = [
                {"id": number, "value": None, "note": "x" * 50_000} for number in range(4, 10)
            ]
            cluster.publish("readings", node_rows, domain=DOMAIN)
            assert read_ids(subscription, 6) == list(range(4, 10))
            for how in ("close", "abort", "goaway"):
                before = counts(cluster)["sessions"]["opened"]
                cluster.control(
                    "cut",
                    how=how,
                    direction="in",
                    kind="CommandRequest",
                    when="after",
                    **({"code": 0} if how == "goaway" else {}),
                )
                outcome = session.execute(f"CREATE SCHEMA after_{how} (id U32);", timeout=TIMEOUT_S)
                assert count_executions(cluster, outcome.reference) == 1
                assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
                wait(cluster, subscriptions={"exactly": 1}, sessions_opened=before + 1)
            cluster.control("leader", leader="node-3")
            moved = session.execute("CREATE SCHEMA moved (id U32);", timeout=TIMEOUT_S)
            assert count_executions(cluster, moved.reference) == 1
        stats = wait(cluster, sessions={"exactly": 0}, connections={"exactly": 0})
        assert {entry["user"] for entry in stats["sessions"]["list"]} == {CREDENTIALS["username"]}
        assert stats["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("T-2")
def test_hostname_verification(ca: CertificateAuthority) -> None:
    with ca.node(names=("localhost",)) as node:
        port = urlsplit(node.uri).port
        with connect(node, f"https://localhost:{port}", ca_file=ca.file, **CREDENTIALS) as session:
            node.control("cut", how="abort")
            # A reconnect verifies the host name, not the resolved address.
            assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
        assert counts(node)["sessions"]["opened"] == 2
        with pytest.raises(nervix_ffi.ConnectError, match="only valid for localhost"):
            connect(node, ca_file=ca.file, **CREDENTIALS)
        assert counts(node)["sessions"]["opened"] == 2


@pytest.mark.rule("T-2")
def test_ca_bundle_with_extra_content(
    ca: CertificateAuthority, other_ca: CertificateAuthority, tmp_path: Path
) -> None:
    bundle = tmp_path / "bündle ✓.pem"
    _, key = other_ca.issue("127.0.0.1")
    text = (
        b"# authorities of ours\n"
        + other_ca.file.read_bytes()
        + key.read_bytes()
        + ca.file.read_bytes()
    )
    bundle.write_bytes(text)
    with ca.node() as node:
        for path in (bundle, str(bundle), bytes(bundle)):
            with connect(node, ca_file=path, **CREDENTIALS) as session:
                bundle.unlink()
                # The file is read once, so reconnecting does not need it.
                node.control("cut", how="abort")
                assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
                bundle.write_bytes(text)


@pytest.mark.rule("T-2")
def test_ca_file_replaces_system_roots(
    ca: CertificateAuthority, other_ca: CertificateAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    with ca.node() as node:
        monkeypatch.setenv("SSL_CERT_FILE", str(ca.file))
        with connect(node, **CREDENTIALS):
            pass
        before = counts(node)["sessions"]["opened"]
        with pytest.raises(nervix_ffi.ConnectError, match=re.escape(str(other_ca.file))):
            connect(node, ca_file=other_ca.file, **CREDENTIALS)
        monkeypatch.setenv("SSL_CERT_FILE", str(other_ca.file))
        with pytest.raises(nervix_ffi.ConnectError, match=r"issuer.*system"):
            connect(node, **CREDENTIALS)
        assert counts(node)["sessions"]["opened"] == before
        with connect(node, ca_file=ca.file, **CREDENTIALS):
            pass


# ---- untrusted servers


def past(days: int) -> datetime:
    return datetime.now(timezone.utc) - timedelta(days=days)


def self_signed(ca: CertificateAuthority) -> LoopbackNode:
    certificate, key = ca.issue_own()
    return LoopbackNode(tls_cert=certificate, tls_key=key)


BAD: dict[str, tuple[Callable[[CertificateAuthority, CertificateAuthority], LoopbackNode], str]] = {
    "another authority": (lambda ca, other_ca: other_ca.node(), "issuer"),
    "the certificate of the CA": (lambda ca, other_ca: self_signed(ca), "CA:FALSE"),
    "another address": (lambda ca, other_ca: ca.node(names=("127.0.0.2",)), "for 127.0.0.2"),
    "a name and no address": (
        lambda ca, other_ca: ca.node(names=("localhost", "*.1")),
        "for localhost",
    ),
    "expired": (lambda ca, other_ca: ca.node(not_before=past(20), not_after=past(10)), "expired"),
    "not valid yet": (
        lambda ca, other_ca: ca.node(not_before=past(-10), not_after=past(-20)),
        "not valid yet",
    ),
}


@pytest.mark.rule("T-2", "T-4")
@pytest.mark.parametrize("name", BAD)
def test_invalid_certificate_fails_connect(
    name: str, ca: CertificateAuthority, other_ca: CertificateAuthority
) -> None:
    start, pattern = BAD[name]
    with start(ca, other_ca) as node:
        with pytest.raises(nervix_ffi.ConnectError, match=pattern) as caught:
            connect(node, ca_file=ca.file, **CREDENTIALS)
        assert_safe_message(caught.value)
        assert node.uri in str(caught.value)
        assert_no_requests(node)


@pytest.mark.rule("T-2")
def test_untrusted_server_is_skipped(
    secure: LoopbackNode, ca: CertificateAuthority, other_ca: CertificateAuthority
) -> None:
    with (
        other_ca.node() as imposter,
        connect(imposter, [imposter.uri, secure.uri], ca_file=ca.file, **CREDENTIALS) as session,
    ):
        assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
        assert_no_requests(imposter)


@pytest.mark.rule("T-2", "T-4", "E-3", "D-6")
def test_reconnect_verifies_certificate(
    ca: CertificateAuthority, other_ca: CertificateAuthority
) -> None:
    """An untrusted server takes over the port."""
    with ca.node() as node:
        uri, port = node.uri, urlsplit(node.uri).port
        session = connect(node, ca_file=ca.file, retry_timeout=RETRY_TIMEOUT_S, **CREDENTIALS)
        execution = session.prepare("CREATE SCHEMA made (id U32);")
    with session, other_ca.node(options=["--listen", f"127.0.0.1:{port}"]) as imposter:
        assert imposter.uri == uri
        with pytest.raises(nervix_ffi.ConnectError, match="issuer") as caught:
            execution.run(timeout=TIMEOUT_S)
        assert caught.value.reference == execution.reference
        assert_safe_message(caught.value)
        assert_no_requests(imposter)
        imposter.stop()
        # The session recovers once the trusted server returns.
        with ca.node(options=["--listen", f"127.0.0.1:{port}"]) as restarted:
            assert execution.run(timeout=TIMEOUT_S).completed
            assert count_executions(restarted, execution.reference) == 1


# ---- files


def invalid_ca_files(folder: Path, ca: CertificateAuthority) -> dict[str, Path]:
    pem = ca.file.read_text(encoding="ascii")
    lines = pem.splitlines(keepends=True)
    contents: dict[str, bytes] = {
        "empty": b"",
        "text": b"trust me\n",
        "noise": bytes(range(256)) * 40,
        "cut": "".join(lines[: len(lines) // 2]).encode(),
        "no base64": "".join([lines[0], "!" + lines[1][1:], *lines[2:]]).encode(),
        "no certificate": b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        "good and bad": pem.encode()
        + b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        "key alone": ca.issue("127.0.0.1")[1].read_bytes(),
        "too long": b"#" * (9 << 20),
    }
    paths = {"missing": folder / "missing.pem", "folder": folder}
    for name, content in contents.items():
        paths[name] = folder / f"{name}.pem"
        paths[name].write_bytes(content)
    return paths


@pytest.mark.rule("T-2")
def test_invalid_ca_file_fails_before_connecting(
    secure: LoopbackNode, ca: CertificateAuthority, tmp_path: Path
) -> None:
    for name, path in invalid_ca_files(tmp_path, ca).items():
        with pytest.raises(nervix_ffi.InvalidArgumentError) as caught:
            connect(secure, ca_file=path, **CREDENTIALS)
        assert str(path) in str(caught.value), name
        assert_safe_message(caught.value)
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        connect(secure, ca_file="a\0b", **CREDENTIALS)
    with pytest.raises(TypeError):
        connect(secure, ca_file=3, **CREDENTIALS)
    assert counts(secure)["connections"]["opened"] == 0
    # An empty path selects the system's certificates. It does not turn verification off.
    with pytest.raises(nervix_ffi.ConnectError, match="system"):
        connect(secure, ca_file="", **CREDENTIALS)


@pytest.mark.rule("T-2")
def test_ca_file_is_read_for_each_connection(
    ca: CertificateAuthority,
    other_ca: CertificateAuthority,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    file = tmp_path / "trusted.pem"
    file.write_bytes(ca.file.read_bytes())
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.file))
    monkeypatch.chdir(tmp_path)
    with (
        ca.node() as old,
        other_ca.node() as new,
        Proxy(old.uri) as proxy,
        connect(old, proxy.uri, ca_file=file.name, **CREDENTIALS) as session,
    ):
        monkeypatch.chdir(tmp_path.parent)

        def reconnect_past_old_node() -> None:
            before = counts(old)["sessions"]["opened"]
            proxy.plan(FaultPlan(), FaultPlan(upstream=new.uri))
            proxy.apply(lambda line: line.end(RST))
            session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)
            assert counts(old)["sessions"]["opened"] == before

        file.write_bytes(other_ca.file.read_bytes())
        reconnect_past_old_node()
        assert "last good" not in caplog.text
        damages: list[Callable[[], object]] = [
            lambda: file.write_bytes(b""),
            file.unlink,
            file.mkdir,
        ]
        for warnings, damage in enumerate(damages, 1):
            damage()
            reconnect_past_old_node()
            assert caplog.text.count("last good") == warnings


# ---- protocol mismatches


@pytest.mark.rule("T-2", "T-8")
def test_tls_to_plaintext_port(node: LoopbackNode, ca: CertificateAuthority) -> None:
    uri = node.uri.replace("http://", "https://")
    with pytest.raises(nervix_ffi.ConnectError, match=r"TLS.*http://") as caught:
        connect(node, uri, ca_file=ca.file, **CREDENTIALS)
    assert_safe_message(caught.value)
    assert wait(node, connections={"exactly": 0})["sessions"]["opened"] == 0


@pytest.mark.rule("T-2", "T-8")
def test_plaintext_to_tls_port(secure: LoopbackNode) -> None:
    uri = secure.uri.replace("https://", "http://")
    with pytest.raises(nervix_ffi.ConnectError, match=r"TLS.*https://") as caught:
        connect(secure, uri, **CREDENTIALS)
    assert_safe_message(caught.value)
    assert_no_requests(secure)


@pytest.mark.rule("T-2", "T-8")
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_port_with_other_protocol(scheme: str, ca: CertificateAuthority) -> None:
    for greeting, patterns in (
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", {"http": "HTTP/1", "https": "TLS"}),
        (b"220 mail ready\r\n", {"http": "HTTP/2|connection", "https": "TLS"}),
        (b"", {"http": "connection", "https": "TLS"}),
    ):
        with socket.create_server(("127.0.0.1", 0)) as listener:

            def greet(listener: socket.socket = listener, greeting: bytes = greeting) -> bytes:
                peer, _ = listener.accept()
                with peer:
                    received = peer.recv(65536)
                    peer.sendall(greeting)
                    peer.shutdown(socket.SHUT_WR)
                    while more := peer.recv(65536):
                        received += more
                return received

            greeted = BackgroundCall(greet)
            uri = f"{scheme}://127.0.0.1:{listener.getsockname()[1]}"
            with pytest.raises(nervix_ffi.ConnectError, match=patterns[scheme]):
                nervix_ffi.connect(
                    uri,
                    ca_file=ca.file if scheme == "https" else None,
                    timeout=TIMEOUT_S,
                    **CREDENTIALS,
                )
            # Neither a request nor credentials were sent.
            received = greeted.result()
            assert scheme == "https" or len(received) < 128, received


@pytest.mark.rule("T-2")
@pytest.mark.parametrize(
    ("verify_mode", "record", "reason"),
    [
        (ssl.CERT_REQUIRED, b"", "requires a client certificate"),
        (ssl.CERT_NONE, b"\x17\x03\x03\xff\xff", "TLS failed: invalid message"),
        (ssl.CERT_NONE, b"", "the connection was closed"),
    ],
)
def test_failure_after_handshake_is_explained(
    ca: CertificateAuthority, verify_mode: ssl.VerifyMode, record: bytes, reason: str
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*ca.issue("127.0.0.1"))
    context.set_alpn_protocols(["h2"])
    context.verify_mode = verify_mode
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            with listener.accept()[0] as peer:
                with suppress(ssl.SSLError):
                    context.wrap_socket(peer.dup(), server_side=True).close()
                peer.sendall(record)
                peer.shutdown(socket.SHUT_WR)
                with suppress(ConnectionError):
                    while peer.recv(65536):  # Unread bytes would cause a reset.
                        pass

        served = BackgroundCall(serve)
        uri = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(nervix_ffi.ConnectError, match=reason):
            nervix_ffi.connect(uri, ca_file=ca.file, timeout=TIMEOUT_S)
        served.result()


@pytest.mark.rule("T-8", "D-4")
def test_handshake_timeout(ca: CertificateAuthority) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        uri = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(nervix_ffi.DeadlineError):
            nervix_ffi.connect(uri, ca_file=ca.file, timeout=0.3)
        peer, _ = listener.accept()
        with peer:
            peer.settimeout(TIMEOUT_S)
            # The connection is closed, not left behind.
            while peer.recv(65536):
                pass


# ---- downgrade protection


@pytest.mark.rule("T-2", "D-1", "D-2", "D-3")
def test_redirect_never_downgrades(
    secure: LoopbackNode, node: LoopbackNode, ca: CertificateAuthority
) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        connect(secure, [secure.uri, node.uri], ca_file=ca.file, **CREDENTIALS)
    with connect(secure, ca_file=ca.file, **CREDENTIALS) as session:
        secure.control(
            "disposition",
            disposition="LeaderRedirect",
            leader="elsewhere",
            grpc_uri=node.uri,
            count=2,
        )
        first = session.execute("CREATE SCHEMA first (id U32);", timeout=TIMEOUT_S)
        secure.control("end", reason="LeaderRedirect", leader="elsewhere", grpc_uri=node.uri)
        second = session.execute("CREATE SCHEMA second (id U32);", timeout=TIMEOUT_S)
        secure.control("cut", how="abort")
        # No downgrade even when no TLS server is reachable.
        secure.control("node", node="node-1", state="stopped")
        with pytest.raises(nervix_ffi.DeadlineError):
            session.execute("CREATE SCHEMA third (id U32);", timeout=1.0)
        secure.control("node", node="node-1", state="running")
        third = session.execute("CREATE SCHEMA fourth (id U32);", timeout=TIMEOUT_S)
        for outcome in (first, second, third):
            assert count_executions(secure, outcome.reference) == 1
    assert counts(node)["connections"]["opened"] == 0


@pytest.mark.parametrize(
    ("host", "password", "warnings"),
    [("0.0.0.0", "secret", 1), ("0.0.0.0", None, 0), ("127.0.0.1", "secret", 0)],
)
def test_redirect_that_exposes_password_warns_once(
    host: str, password: str | None, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    with LoopbackNode(password=password) as node, node.connect() as session:
        # 0.0.0.0 is not a loopback address, yet nothing sent to it leaves the machine.
        uri = node.uri.replace("127.0.0.1", host)
        node.control("disposition", disposition="LeaderRedirect", leader="b", grpc_uri=uri, count=2)
        session.execute("CREATE UNPACED DOMAIN moved;", timeout=TIMEOUT_S)
    assert caplog.text.count("without encryption") == warnings


@pytest.mark.rule("T-2", "D-1")
def test_redirect_to_tls_verifies_the_certificate(
    secure: LoopbackNode,
    node: LoopbackNode,
    ca: CertificateAuthority,
    other_ca: CertificateAuthority,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    redirect = {"disposition": "LeaderRedirect", "leader": "elsewhere", "grpc_uri": secure.uri}
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.file))
    with connect(node, **CREDENTIALS) as session:
        node.control("disposition", **redirect)
        outcome = session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        assert count_executions(secure, outcome.reference) == 1
        assert count_executions(node, outcome.reference) == 0
    before = counts(secure)["sessions"]["opened"]
    monkeypatch.setenv("SSL_CERT_FILE", str(other_ca.file))
    with connect(node, retry_timeout=RETRY_TIMEOUT_S, **CREDENTIALS) as session:
        node.control("disposition", **redirect, count=1000)
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            session.execute("CREATE SCHEMA other (id U32);", timeout=TIMEOUT_S)
        assert "issuer" in str(caught.value)
        assert_safe_message(caught.value)
    assert counts(secure)["sessions"]["opened"] == before


# ---- the node


def test_node_reports_invalid_certificate(
    ca: CertificateAuthority, other_ca: CertificateAuthority, tmp_path: Path
) -> None:
    chain, key = ca.issue("127.0.0.1")
    other = tmp_path / "other.pem"
    other.write_text("no PEM\n", encoding="ascii")
    _, wrong_key = other_ca.issue("127.0.0.1")
    for options, pattern in (
        ({"tls_cert": chain}, "--tls-key"),
        ({"tls_cert": chain, "tls_key": other}, "other.pem"),
        ({"tls_cert": other, "tls_key": key}, "other.pem"),
        ({"tls_cert": tmp_path / "none.pem", "tls_key": key}, "none.pem"),
        ({"tls_cert": chain, "tls_key": wrong_key}, "chain.pem"),
    ):
        with pytest.raises(LoopbackError, match=pattern):
            LoopbackNode(**options)  # type: ignore[arg-type]
