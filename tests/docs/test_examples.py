"""Run the programs in examples/."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import nbformat
import pytest
from nbclient import NotebookClient

from nervix_ffi.testing import LoopbackNode

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

#: Arguments, stdin and expected output. Long-running recipes are stopped after that output.
RECIPES = {
    "clock": ([], "", ":"),
    "consume": ([], "", "stored"),
    "dataframe": ([], "", "lamp"),
    "deploy": (["change.plexus"], "y\n", "applied"),
    "load": (["sales.csv"], "", "3 rows were completed"),
    "metrics": ([], "", "nervix.commands"),
    "once": ([], "", "COMPLETED"),
    "test_shop": ([], "", "1 passed"),
    "watch": ([], "", "lamp: $42.00"),
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A working directory with the examples' input files."""
    (tmp_path / "sales.csv").write_text("cents,item\n4200,lamp\n150,bulb\n9900,desk\n")
    (tmp_path / "change.plexus").write_text(
        "CREATE SCHEMA visit (page STRING);\nCREATE RELAY visits SCHEMA visit UNBRANCHED;\n"
    )
    return tmp_path


def start(node: LoopbackNode, folder: Path, *command: str) -> subprocess.Popen[str]:
    """Start Python in `folder`, configured to connect to the node."""
    environment = {
        **os.environ,
        "NERVIX_SERVER": node.uri,
        "PYTHONUNBUFFERED": "1",
        "PYTHONPATH": str(EXAMPLES.parent),
    }
    return subprocess.Popen(
        [sys.executable, *command],
        cwd=folder,
        env=environment,
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )


@pytest.mark.unix
@pytest.mark.parametrize("name", RECIPES)
def test_recipe_output(name: str, shop: dict[str, Any], folder: Path) -> None:
    arguments, typed, wanted = RECIPES[name]
    script = str(EXAMPLES / f"{name}.py")
    command = (
        [
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "-p",
            "pytest_nervix",
            "--rootdir",
            str(folder),
            script,
        ]
        if name.startswith("test_")
        else [script]
    )
    output = []
    with start(shop["node"], folder, *command, *arguments) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(typed)
        process.stdin.close()
        for line in process.stdout:
            output.append(line)
            if wanted in line:
                break
        process.send_signal(signal.SIGINT)
        process.stdout.read()
    assert wanted in "".join(output)


@pytest.fixture
def page(shop: dict[str, Any], folder: Path) -> Iterator[str]:
    """The address of the web example."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    with start(
        shop["node"],
        folder,
        "-m",
        "uvicorn",
        "web:app",
        "--app-dir",
        str(EXAMPLES),
        "--port",
        str(port),
    ) as process:
        assert process.stdout is not None
        assert any("running on" in line for line in process.stdout)
        yield f"http://127.0.0.1:{port}"
        process.send_signal(signal.SIGINT)
        process.stdout.read()
        assert process.wait(timeout=20) in (0, -signal.SIGINT), "Ctrl-C ends it"


@pytest.mark.unix
def test_web_example_streams_and_cleans_up(shop: dict[str, Any], page: str) -> None:
    for _ in range(4):
        with urllib.request.urlopen(f"{page}/sales?item=lamp", timeout=20) as visit:
            assert visit.readline() == b'data: {"item": "lamp", "cents": 4200}\n'
    shop["node"].wait(subscriptions=0)


def test_every_recipe_is_short_and_in_the_index() -> None:
    index = (EXAMPLES / "README.md").read_text(encoding="utf-8")
    for name in [*RECIPES, "web"]:
        assert len((EXAMPLES / f"{name}.py").read_text(encoding="utf-8").splitlines()) <= 40
        assert f"({name}.py)" in index


def output_words(notebook: nbformat.NotebookNode) -> list[str]:
    """Return the words of the cell outputs, without markup."""
    outputs = [output.data for cell in notebook.cells for output in cell.get("outputs", [])]
    html = " ".join(data.get("text/html") or data["text/plain"] for data in outputs)
    return re.sub(r"<style.*?</style>|<[^>]+>", " ", html, flags=re.DOTALL).split()


def test_notebook_outputs_are_current() -> None:
    notebook = nbformat.read(EXAMPLES / "explore.ipynb", as_version=4)
    stored = output_words(notebook)
    NotebookClient(notebook, timeout=60, resources={"metadata": {"path": str(EXAMPLES)}}).execute()
    assert output_words(notebook) == stored, "open the notebook, run all cells, and save it"
    assert "lamp" in stored
