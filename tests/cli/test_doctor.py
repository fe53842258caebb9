"""Something does not work, and the doctor says what to do."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from nervix_ffi.testing import LoopbackNode
from tests.cli.conftest import GRAPH, Nervix
from tests.support.terminal import Terminal

#: A clock of the machine that is wrong by so many seconds.
CLOCK = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
int clock_gettime(clockid_t id, struct timespec *time) {
  static int (*original)(clockid_t, struct timespec *);
  if (!original) original = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
  int result = original(id, time);
  if (id == CLOCK_REALTIME) time->tv_sec += atol(getenv("WRONG_BY"));
  return result;
}
"""


def test_all_is_well(nervix: Nervix) -> None:
    done = nervix("doctor")
    assert done.returncode == 0
    assert "WRONG" not in done.stdout
    assert "The server takes the time of this machine" in done.stdout


@pytest.mark.unix
def test_a_clock_that_the_server_refuses(nervix: Nervix, tmp_path: Path) -> None:
    source, library = tmp_path / "clock.c", tmp_path / "clock.so"
    source.write_text(CLOCK)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    for wrong in ("3600", "-3600"):
        done = nervix("doctor", LD_PRELOAD=str(library), WRONG_BY=wrong)
        assert done.returncode == 1
        assert "set-ntp" in done.stdout


def test_a_server_that_is_not_there_and_a_domain_that_is_not(
    nervix: Nervix, node: LoopbackNode
) -> None:
    done = nervix("doctor", "--server", "127.0.0.1:1")
    assert done.returncode == 3
    assert "check that a node listens there" in done.stdout
    node.control("accept", mode="stall")
    assert "whether a firewall is in the way" in nervix("doctor").stdout
    node.control("accept", mode="accept")
    assert "There is no domain shopp" in nervix("doctor", "-d", "shopp").stdout
    assert nervix("-c", "STOP;").returncode == 0
    assert "nervix -d shop -c 'START;'" in nervix("doctor").stdout


def test_an_unknown_certificate_and_a_wrong_password_that_stays_secret(
    nervix: Nervix, tmp_path: Path
) -> None:
    authority, key, ca_file = trustme.CA(), tmp_path / "key.pem", tmp_path / "ca.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(key))
    authority.cert_pem.write_to_path(str(ca_file))
    with LoopbackNode(load=GRAPH, tls_cert=key, tls_key=key, user="ada", password="right") as safe:
        address = safe.uri.replace("https://", "nervixs://ada:sesame@")
        assert "connect with the CA file" in nervix("doctor", "-s", address).stdout
        done = nervix("doctor", "-s", address, "--ca-file", ca_file)
        assert "the credentials were refused" in done.stdout
        assert "sesame" not in done.stdout + done.stderr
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
