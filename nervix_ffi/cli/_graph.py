"""``nervix graph``: a domain's dataflow graph as a tree, Mermaid, DOT or JSON."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from rich.text import Text
from rich.tree import Tree

from nervix_ffi._native.deadline import Deadline
from nervix_ffi._results.snapshot import Node, Snapshot
from nervix_ffi._text import printable
from nervix_ffi.cli._common import as_json, open_session, with_connection
from nervix_ffi.cli._output import out, print_json

_COLOURS = {"relay": "cyan", "ingestor": "green", "emitter": "magenta"}
_SUFFIXES = {".mmd": "mermaid", ".mermaid": "mermaid", ".dot": "dot", ".gv": "dot"}


def render_tree(snapshot: Snapshot) -> Tree:
    """Draw the graph from its sources. A node with several inputs is expanded once."""
    nodes, edges = snapshot.read_graph()
    by_id = {node.id: node for node in nodes}
    targets = {edge.target for edge in edges}
    drawn: set[Node] = set()

    def draw(parent: Tree, node: Node, link: str = "data") -> None:
        detail = node.kind if link == "data" else f"{node.kind} ({link})"
        label = Text(printable(node.name), _COLOURS.get(node.kind, "yellow"))
        label.append(f"  {printable(detail)}{', see above' if node in drawn else ''}", "dim")
        branch = parent.add(label)
        if node not in drawn:
            drawn.add(node)
            for edge in edges:
                if edge.source == node.id:
                    draw(branch, by_id[edge.target], edge.kind)

    tree = Tree(Text(snapshot.domain, style="bold"))
    for node in sorted(nodes, key=lambda node: (node.id in targets, node.kind == "relay")):
        if node not in drawn:
            draw(tree, node)
    return tree


def render_mermaid(snapshot: Snapshot) -> str:
    """Return a Mermaid flowchart. Nodes are numbered, because a name may be a Mermaid keyword."""

    def quote(text: str) -> str:
        escaped = "".join(c if c.isalnum() or c in " _()" else f"#{ord(c)};" for c in text)
        return f'"{escaped}"'

    nodes, edges = snapshot.read_graph()
    ids = {node.id: f"n{number}" for number, node in enumerate(nodes)}
    lines = ["flowchart LR"]
    lines += (f"  {ids[node.id]}[{quote(f'{node.name} ({node.kind})')}]" for node in nodes)
    for edge in edges:
        arrow = "-->" if edge.kind == "data" else f"-.->|{quote(edge.kind)}|"
        lines.append(f"  {ids[edge.source]} {arrow} {ids[edge.target]}")
    return "\n".join(lines)


def render_dot(snapshot: Snapshot) -> str:
    """Return a Graphviz digraph."""

    def quote(text: str) -> str:
        escaped = printable(text).replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"'

    nodes, edges = snapshot.read_graph()
    lines = [f"digraph {quote(snapshot.domain)} {{", "  rankdir=LR;"]
    lines += (
        f"  {quote(node.id)} [label={quote(f'{node.name} ({node.kind})')}];" for node in nodes
    )
    for edge in edges:
        style = "" if edge.kind == "data" else f" [style=dashed, label={quote(edge.kind)}]"
        lines.append(f"  {quote(edge.source)} -> {quote(edge.target)}{style};")
    return "\n".join([*lines, "}"])


@click.command()
@click.option(
    "--format", "syntax", type=click.Choice(["mermaid", "dot"]), help="Export instead of drawing."
)
@click.option("-o", "--output", metavar="FILE", help="Export to a .mmd or .dot file.")
@as_json
@with_connection
def graph(
    connect_options: dict[str, Any], syntax: str | None, output: str | None, json: bool
) -> None:
    """Draw the dataflow graph of a domain, or export it as Mermaid or DOT."""
    if json and (syntax or output):
        raise click.UsageError("--json cannot be combined with --format or --output.")
    if output and not (syntax := syntax or _SUFFIXES.get(Path(output).suffix.lower())):
        raise click.UsageError("Name a .mmd or .dot file, or pass --format.")
    with open_session(connect_options) as session:
        snapshot = session._snapshot(None, Deadline(None, None))
    if json:
        nodes, edges = snapshot.read_graph()
        print_json({"nodes": [n._asdict() for n in nodes], "edges": [e._asdict() for e in edges]})
    elif syntax is None:
        out.print(render_tree(snapshot))
    else:
        with click.open_file(output or "-", "w", encoding="utf-8") as file:
            click.echo((render_dot if syntax == "dot" else render_mermaid)(snapshot), file)
