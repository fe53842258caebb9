"""Preprocess docstrings for the API reference: fence examples, link names, list enum members."""

from __future__ import annotations

import copy
import re
from pathlib import Path
from typing import Any

import griffe

#: An example: everything from a prompt to the next empty line.
EXAMPLE = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)

NAME = re.compile(r"``(\w+(?:\.\w+)*)(?:\(\))?``")

#: A reference to a page or a section of the guide, which may span lines.
GUIDE = re.compile(r'(guide:?\s+)"([^"]+)"')

MANUAL = re.compile(r"Client\s+manual")

DOCS = Path(__file__).resolve().parent.parent / "docs"


class Docstrings(griffe.Extension):
    """A griffe extension for mkdocstrings."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        """Process the loaded package."""
        self.prepare(pkg, pkg)

    def prepare(self, obj: griffe.Object, package: griffe.Module) -> None:
        """Rewrite the docstrings of an object and its members."""
        if obj.docstring:
            text = NAME.sub(lambda match: link(match, obj, package), obj.docstring.value)
            text = GUIDE.sub(link_guide, text)
            text = MANUAL.sub(r"[\g<0>](../nervix.md#the-client-manual)", text)
            obj.docstring.value = EXAMPLE.sub(r"```pycon\n\g<0>\n```", text) + members(obj)
        for member in obj.members.values():
            if not member.is_alias:
                self.prepare(member, package)
        for base in obj.bases if obj.is_class else ():
            if str(base).startswith("Stream[") and "next" not in obj.members:
                method = copy.copy(obj.inherited_members["next"].final_target)
                # In place of the type variable. A forward reference is quoted.
                method.returns = griffe.ExprName(str(base.slice).strip("'"), obj.parent)
                method.docstring = griffe.Docstring(
                    method.docstring.value, parent=method, parser="google"
                )
                obj.set_member("next", method)


def link_guide(match: re.Match[str]) -> str:
    """Link a title to its page or section. Raises LookupError if the guide has none."""
    title = " ".join(match[2].split())
    pages = sorted(DOCS.rglob("*.md"))
    for level, anchor in (("#", ""), ("##", "#" + title.lower().replace(" ", "-"))):
        for page in pages:
            if f"{level} {title}" in page.read_text(encoding="utf-8").splitlines():
                return f"{match[1]}[{title}](../{page.relative_to(DOCS).as_posix()}{anchor})"
    raise LookupError(f"no page or section of the guide is called {title!r}")


def members(obj: griffe.Object) -> str:
    """Format an enum's members and values."""
    if not obj.is_class or "NamedEnum" not in map(str, obj.bases):
        return ""
    return "\n\n" + ", ".join(f"`{name}` {member.value}" for name, member in obj.members.items())


def link(match: re.Match[str], obj: griffe.Object, package: griffe.Module) -> str:
    """Link a name to its definition, unless it is private or a parameter."""
    name = match[1]
    if obj.is_function and name in obj.parameters:
        return match[0]
    for scope in (obj, obj.parent, package):
        try:
            path = scope[name].canonical_path if scope else "_"
        except (KeyError, griffe.AliasResolutionError):
            continue
        if path != obj.path and not path.rpartition(".")[2].startswith("_"):
            label = match[0].strip("`")
            return f'<autoref identifier="{path}" optional><code>{label}</code></autoref>'
    return match[0]
