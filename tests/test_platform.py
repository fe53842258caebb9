"""Behaviour that depends on the operating system. These tests run on every platform."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from nervix_ffi import aio
from nervix_ffi._util.platform import try_lock
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support.programs import start_python

ROWS = [{"item": "Stühle 世界", "cents": 4200}]


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    """A loop that lacks ``add_reader``, like the default one on Windows."""

    def add_reader(self, *_: object) -> None:
        raise NotImplementedError


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=SHOP_GRAPH.read_text(encoding="utf-8"), protocol="nxel") as node:
        yield node


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "größe 世界").mkdir()
    return tmp_path / "größe 世界"


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, LoopWithoutReaders])
def test_asyncio_wakes_calls(
    node: LoopbackNode,
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    async def main() -> None:
        async with aio.connect(node.uri, domain="shop") as session:
            await asyncio.gather(*(session.execute("SHOW INGESTORS;") for _ in range(100)))

    threads = set(threading.enumerate())
    loop = new_loop()
    loop.run_until_complete(asyncio.wait_for(main(), 60))
    loop.close()
    for thread in set(threading.enumerate()) - threads:
        thread.join(60)
        assert not thread.is_alive()


def test_ctrl_c_interrupts_wait(node: LoopbackNode) -> None:
    with node.connect() as session, session.subscribe("sales") as sales:

        def wait() -> None:
            threading.Timer(0.1, signal.raise_signal, [signal.SIGINT]).start()
            sales.next()

        with pytest.raises(KeyboardInterrupt):
            wait()
        node.publish("sales", ROWS)
        assert next(sales.rows()) == ROWS[0]


def test_backup_replaces_file_at_non_ascii_path(node: LoopbackNode, folder: Path) -> None:
    archive = folder / "shop.backup"
    archive.write_bytes(b"old")
    with node.connect() as session:
        session.execute("BACKUP DOMAIN shop TO $1;", [str(archive)])
        session.execute("RESTORE DOMAIN shop AS copy FROM $1;", [str(archive)])
        assert "copy" in [domain.name for domain in session.domains()]
    assert list(folder.iterdir()) == [archive]


def test_command_line_uses_utf8(node: LoopbackNode, folder: Path) -> None:
    def nervix(*arguments: str | Path) -> str:
        command = [sys.executable, "-m", "nervix_ffi.cli", "-s", node.uri, "-d", "shop", *arguments]
        environment = {**os.environ, "PYTHONIOENCODING": "cp1252"}
        return subprocess.check_output(command, env=environment, input="", encoding="utf-8")

    (folder / "sales.csv").write_text("item,cents\nStühle 世界,4200\n", encoding="utf-8")
    nervix("load", "till", folder / "sales.csv")
    delivery = Path(nervix("consume", "ledger", "-n", "1", "-o", folder).strip())
    assert "Stühle 世界" in delivery.read_text(encoding="utf-8")


def test_closed_pipe_ends_command_quietly(node: LoopbackNode) -> None:
    with start_python(
        "-m", "nervix_ffi.cli", "-s", node.uri, "-d", "shop", "watch", "sales"
    ) as watcher:
        watcher.stdout.close()
        node.wait(subscriptions=1, timeout=120)
        node.publish("sales", ROWS)
        assert (watcher.stderr.read(), watcher.wait()) == ("", 1)


def test_lock_lasts_until_file_is_closed(folder: Path) -> None:
    with (folder / "lock").open("x") as owner, (folder / "lock").open() as other:
        assert try_lock(owner)
        assert not try_lock(other)
        owner.close()
        assert try_lock(other)


def test_backup_removes_only_abandoned_downloads(node: LoopbackNode, folder: Path) -> None:
    (folder / ".shop.backup.killed.nervix-part").touch()
    running = folder / ".shop.backup.active.nervix-part"
    with node.connect() as session, running.open("x") as file:
        assert try_lock(file)
        session.execute("BACKUP DOMAIN shop TO $1;", [str(folder / "shop.backup")])
    assert set(folder.iterdir()) == {running, folder / "shop.backup"}
