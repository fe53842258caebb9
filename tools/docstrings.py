"""Preprocess docstrings for the API reference: fence examples, link names, list enum members."""

from __future__ import annotations

import re
from typing import Any

import griffe

#: An example: everything from a prompt to the next empty line.
EXAMPLE = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)

NAME = re.compile(r"``(\w+(?:\.\w+)*)(?:\(\))?``")


class Docstrings(griffe.Extension):
    """A griffe extension for mkdocstrings."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        """Process the loaded package."""
        self.prepare(pkg, pkg)

    def prepare(self, obj: griffe.Object, package: griffe.Module) -> None:
        """Rewrite the docstrings of an object and its members."""
        if obj.docstring:
            text = NAME.sub(lambda match: link(match, obj, package), obj.docstring.value)
            obj.docstring.value = EXAMPLE.sub(r"```pycon\n\g<0>\n```", text) + members(obj)
        for member in obj.members.values():
            if not member.is_alias:
                self.prepare(member, package)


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
        if path != obj.path and not re.search(r"(^|\.)_", path):
            label = match[0].strip("`")
            return f'<autoref identifier="{path}" optional><code>{label}</code></autoref>'
    return match[0]
