"""The documentation builds without warnings and covers the public API."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import griffe
import pytest

from nervix_ffi import enums, errors

ROOT = Path(__file__).resolve().parents[2]


def public_names() -> Iterator[str]:
    """The names that users import."""
    package = griffe.load("nervix_ffi", search_paths=[ROOT], allow_inspection=False)
    yield from package.exports
    for name in ("aio", "ray", "records", "testing", "verdicts"):
        yield from package[name].exports
    for name, value in inspect.getmembers(enums, inspect.isclass):
        if value.__module__ == enums.__name__:
            yield name


@pytest.mark.skipif(sys.version_info < (3, 11), reason="zensical needs Python 3.11")
def test_site_builds_and_covers_public_api() -> None:
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--clean"]
    build = subprocess.run(
        command,
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        check=False,
    )
    # A warning, such as a dead link, fails the build. Colours and the traceback only hide it.
    assert build.returncode == 0, re.sub(r"\x1b\[[\d;]*m", "", build.stdout).partition("Traceback")[
        0
    ]
    pages = (
        page.read_text(encoding="utf-8") for page in (ROOT / "site" / "reference").rglob("*.html")
    )
    documented = {
        name for page in pages for name in re.findall(r'id="nervix_ffi\.(?:\w+\.)?(\w+)"', page)
    }
    assert set(public_names()) - documented == set()


def test_every_page_is_in_the_navigation() -> None:
    lines = (ROOT / "zensical.toml").read_text(encoding="utf-8").splitlines()
    navigation = "\n".join(line for line in lines if not line.strip().startswith("#"))
    for page in (ROOT / "docs").rglob("*.md"):
        assert f'"{page.relative_to(ROOT / "docs").as_posix()}"' in navigation, (
            "add the page to zensical.toml"
        )


def test_tree_of_errors_matches_the_classes() -> None:
    page = (ROOT / "docs" / "guide" / "errors.md").read_text(encoding="utf-8")
    path = ["Exception"]
    shown = set()
    for indent, name, builtin in re.findall(r"(?m)^( *)\* \[`(\w+)`\]\S+(?: \(`(\w+)`\))?", page):
        path[len(indent) // 4 + 1 :] = [name]
        shown |= {(name, parent) for parent in (path[-2], builtin) if parent}
    assert shown == {
        (name, parent.__name__)
        for name, value in vars(errors).items()
        if inspect.isclass(value) and issubclass(value, errors.Error)
        for parent in value.__bases__
    }
