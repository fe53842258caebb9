"""Shared fixtures and hooks."""

from __future__ import annotations

import gc
import logging
import platform
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

import nervix_ffi
from nervix_ffi._native import log
from nervix_ffi.testing import DemoShop, LoopbackNode
from tests.abi.libraries.imitation import GENERATIONS, build_imitations
from tests.conformance.wire import reader
from tests.support import GRAPH, STRESS_SEED, connect, node_with
from tests.support.asyncio_driver import AsyncioDriver
from tests.support.plexus import translate_graphs

# Show the compared values when an assertion fails in a helper module.
pytest.register_assert_rewrite("tests.faults.cuts")

ROOT = Path(__file__).resolve().parent.parent

#: ``--integration`` runs these paths, and the tests that are marked ``integration``. README's test
#: command runs everything else, and does not import these files.
INTEGRATION = (
    "tests/docs",
    "tests/faults/hostile",
    "tests/faults/test_every_cut.py",
    "tests/faults/test_interruptions.py",
    "tests/features/load/test_real_files.py",
    "tests/packaging",
    "tests/programs/cli",
    "tests/programs/ray",
    "tests/programs/test_paced_simulation.py",
    "tests/programs/testing/test_plugin.py",
    "tests/programs/verdicts/test_crashes.py",
    "tests/programs/verdicts/test_ticket_holds.py",
    "tests/stress",
)

settings.register_profile(
    "nervix",
    derandomize=STRESS_SEED is None,
    database=None,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("nervix")
if STRESS_SEED is None:
    # Hypothesis also draws the constants of whichever modules earlier tests have imported.
    providers.is_local_module_file = lambda _: False


def in_integration(path: Path) -> bool:
    return any(path.is_relative_to(ROOT / entry) for entry in INTEGRATION)


def is_default_run(config: pytest.Config) -> bool:
    """Whether this is README's test command. Paths on the command line run all their tests."""
    no_paths = config.args_source is pytest.Config.ArgsSource.TESTPATHS
    return no_paths and not config.getoption("--integration")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--integration",
        action="store_true",
        help="run the tests that a plain `pytest` leaves out",
    )
    parser.addoption(
        "--protocol",
        choices=("nxsm", "nxel"),
        help="default protocol version of loopback nodes",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Prepare the environment that subprocesses inherit."""
    # A shell starts background jobs with SIGINT ignored, and child processes would inherit that.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    # Otherwise each of hundreds of subprocesses would compile the package again.
    patch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    patch.setattr(sys, "dont_write_bytecode", False)
    if protocol := config.getoption("--protocol"):
        patch.setenv("NERVIX_LOOPBACK_PROTOCOL", protocol)
        translate_graphs(patch)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if is_default_run(config) and in_integration(collection_path) else None


@pytest.hookimpl(tryfirst=True)  # Before -m selects.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select one command's tests, start compiling first, and disable timeouts in stress runs."""
    for item in items:
        if in_integration(item.path):
            item.add_marker(pytest.mark.integration)
        if STRESS_SEED is not None:
            item.add_marker(pytest.mark.timeout(0), append=False)
    if (wanted := config.getoption("--integration")) or is_default_run(config):
        selected = {item: bool(item.get_closest_marker("integration")) == wanted for item in items}
        config.hook.pytest_deselected(items=[item for item in items if not selected[item]])
        items[:] = filter(selected.get, items)
    items.sort(key=lambda item: item.path.name != "test_rust.py")


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector, which many tests run."""
    gc.collect()
    gc.freeze()


def pytest_sessionfinish() -> None:
    """Keep the sessions that are finalized at exit from logging the faults that tests injected."""
    logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())


def pytest_runtest_setup(item: pytest.Function) -> None:
    """Finalize what earlier tests have left, and skip the tests that cannot run on Windows."""
    if log._logs:  # Whatever can warn when it is collected holds its session's log.
        gc.collect()
    if sys.platform == "win32":
        if item.get_closest_marker("unix"):
            pytest.skip("needs Unix signals, fork, permissions, terminals or /proc")
        if {"fake_library", "imitations"} & set(item.fixturenames):
            pytest.skip("needs a Unix C compiler")


node = node_with(GRAPH)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Choose the APIs for the tests that use ``each_api``."""
    marks = metafunc.definition.iter_markers("usefixtures")
    if any("each_api" in mark.args for mark in marks):
        apis = ["blocking", "asyncio"]
        only = [api for api in apis if metafunc.definition.get_closest_marker(f"{api}_only")]
        metafunc.parametrize("each_api", only or apis, indirect=True)


@pytest.fixture
def each_api(request: pytest.FixtureRequest) -> Iterator[AsyncioDriver | None]:
    """Run a blocking test as written, then on the asyncio API. It must precede ``session``."""
    if request.param == "blocking":
        yield None
    else:
        with pytest.MonkeyPatch.context() as patch, closing(AsyncioDriver(patch)) as driver:
            yield driver


@pytest.fixture
def cluster() -> Iterator[LoopbackNode]:
    """A three-node cluster whose first node is the leader."""
    with LoopbackNode(3, load=GRAPH) as three:
        yield three


@pytest.fixture
def session(node: LoopbackNode) -> Iterator[nervix_ffi.Session]:
    with connect(node) as opened:
        yield opened


@pytest.fixture(scope="session")
def root() -> Path:
    """The root of the source tree."""
    return ROOT


@pytest.fixture(scope="session")
def generated(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Generate the FlatBuffers classes of the independent decoder."""
    reader.generate(tmp_path_factory.mktemp("wire"))


@pytest.fixture(scope="session")
def fake_library(tmp_path_factory: pytest.TempPathFactory, root: Path) -> Path:
    """Compile the fake C library."""
    compiler = shutil.which("cc")
    assert compiler is not None, "the tests need a C compiler"
    path = tmp_path_factory.mktemp("fake") / "libfake.so"
    source = root / "tests" / "abi" / "fake_library.c"
    subprocess.run(
        [
            compiler,
            "-shared",
            "-fPIC",
            "-Wall",
            "-Wextra",
            "-Werror",
            f"-I{root / 'include'}",
            "-o",
            path,
            source,
            "-lpthread",
        ],
        check=True,
    )
    return path


@pytest.fixture(scope="session")
def imitations(tmp_path_factory: pytest.TempPathFactory) -> dict[int, Path]:
    """Strict imitations of the official library, by generation."""
    if platform.libc_ver()[0] != "glibc":
        pytest.skip("needs RTLD_DEEPBIND")
    return build_imitations(tmp_path_factory.mktemp("imitations"))


@pytest.fixture(scope="session", params=GENERATIONS, ids="generation{}".format)
def imitation(request: pytest.FixtureRequest, imitations: dict[int, Path]) -> Path:
    """Each imitation in turn."""
    return imitations[request.param]


@pytest.fixture
def shop() -> Iterator[dict[str, object]]:
    """Provide the names that the documentation's examples assume."""
    node = DemoShop(interval=0.05, prices={"lamp": 4200}, protocol="nxel")
    with node, node.connect() as session:
        yield {"nervix_ffi": nervix_ffi, "node": node, "session": session}
