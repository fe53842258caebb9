"""Tests for ``nervix doctor``."""

from __future__ import annotations

import re
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme

from nervix_ffi.testing import LoopbackNode
from tests.programs.cli.support import GRAPH, Nervix
from tests.support.terminal import Terminal

PROGRAMS = Path(__file__).parent / "subprocesses"


def test_all_checks_pass(nervix: Nervix) -> None:
    result = nervix("doctor")
    assert result.returncode == 0
    assert "FAIL" not in result.stdout
    assert re.search(r"^ok +clock ", result.stdout, re.M)


@pytest.mark.unix
def test_clock_skew(nervix: Nervix, tmp_path: Path) -> None:
    source, library = PROGRAMS / "skew_clock.c", tmp_path / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    for wrong in ("3600", "-3600"):
        result = nervix("doctor", LD_PRELOAD=str(library), SKEW_S=wrong)
        assert result.returncode == 1
        assert "set-ntp" in result.stdout


def test_unreachable_server_and_unknown_domain(nervix: Nervix, node: LoopbackNode) -> None:
    result = nervix("doctor", "--server", "127.0.0.1:1")
    assert result.returncode == 3
    assert re.search(r"^FAIL +connection .*127\.0\.0\.1:1\b.*--server", result.stdout, re.M)
    node.control("accept", mode="stall")
    assert "firewall" in nervix("doctor").stdout
    node.control("accept", mode="accept")
    assert re.search(r"FAIL +domain .*shopp", nervix("doctor", "-d", "shopp").stdout)
    assert nervix("-c", "STOP;").returncode == 0
    assert "nervix -d shop -c 'START;'" in nervix("doctor").stdout


@pytest.mark.integration
def test_silent_servers_are_passed(nervix: Nervix, node: LoopbackNode) -> None:
    with ExitStack() as stack:
        silent = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        servers = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in silent]
        assert nervix("doctor", "--server", ",".join([*servers, node.uri])).returncode == 0


@pytest.mark.parametrize("options", [(), ("-d", "shop")])
def test_server_of_another_build(nervix: Nervix, node: LoopbackNode, options: tuple[str]) -> None:
    node.control("corrupt", what="identifier", kind="DomainsObserved", count=10**6)
    result = nervix("doctor", *options)
    assert result.returncode == 3
    assert re.search(r"^FAIL +connection .*may be different builds", result.stdout, re.M)


def test_untrusted_certificate_and_wrong_password(nervix: Nervix, tmp_path: Path) -> None:
    authority = trustme.CA()
    key = tmp_path / "key.pem"
    ca_file = tmp_path / "ca.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(key))
    authority.cert_pem.write_to_path(str(ca_file))
    with LoopbackNode(load=GRAPH, tls_cert=key, tls_key=key, user="ada", password="right") as safe:
        address = safe.uri.replace("https://", "nervixs://ada:sesame@")
        assert "CA file" in nervix("doctor", "-s", address).stdout
        result = nervix("doctor", "-s", address, "--ca-file", ca_file)
        assert "credentials" in result.stdout
        assert "sesame" not in result.stdout + result.stderr
        assert (
            nervix(
                "doctor", "-s", safe.uri, "-u", "ada", "--ca-file", ca_file, NERVIX_PASSWORD="right"
            ).returncode
            == 0
        )


@pytest.mark.unix
@pytest.mark.parametrize(("user", "options"), [("ada", ["-u", "ada"]), ("default", [])])
def test_password_prompt(
    user: str,
    options: list[str],
    terminal: Callable[..., Terminal],
) -> None:
    with LoopbackNode(load=GRAPH, user=user, password="sesame") as safe:
        screen = terminal("graph", "-s", safe.uri, *options)
        screen.expect(f"Password of {user}:")
        screen.enter("sesame")
        assert "sesame" not in screen.expect("entries")
        assert screen.status() == 0
