"""``nervix graph``: the graph of a domain as a picture."""

from __future__ import annotations

import io
from dataclasses import asdict
from typing import Any

import click
from rich.console import Console
from rich.text import Text
from rich.tree import Tree

from nervix_ffi.cli.app import as_json, connects, opened
from nervix_ffi.cli.catalog import Node, read_graph
from nervix_ffi.cli.output import out, print_json

_COLOURS = {"relay": "cyan", "ingestor": "green", "emitter": "magenta"}


def tree_of(domain: str, nodes: list[Node]) -> Tree:
    """The graph, from where rows come in to where they go out. What several parts lead to is drawn below the first of them."""
    relays = {node.name: node for node in nodes if node.kind == "relay"}
    after = {
        node: [other for other in nodes if node.name in other.reads]
        if node.kind == "relay"
        else [relays[to] for to in node.writes]
        for node in nodes
    }
    reached = {other for others in after.values() for other in others}
    drawn: set[Node] = set()

    def draw(branch: Tree, node: Node) -> None:
        label = Text.assemble(
            (node.name, _COLOURS.get(node.kind, "yellow")), (f"  {node.kind}", "dim")
        )
        if node in drawn:
            branch.add(label.append(", see above", "dim"))
            return
        drawn.add(node)
        below = branch.add(label)
        for other in after[node]:
            draw(below, other)

    tree = Tree(Text(domain, style="bold"))
    for node in sorted(nodes, key=lambda node: node in reached):
        if node not in drawn:
            draw(tree, node)
    return tree


@click.command()
@click.option("-o", "--output", metavar="FILE.svg", help="Write a picture.")
@as_json
@connects
def graph(given: dict[str, Any], output: str | None, json: bool) -> None:
    """Draw the graph of a domain: where rows come in, what they pass, and where they go out."""
    with opened(given) as session:
        nodes, domain = read_graph(session), str(session.domain)
    if json:
        print_json([asdict(node) for node in nodes])
    elif output is None:
        out.print(tree_of(domain, nodes))
    else:
        drawing = Console(record=True, file=io.StringIO(), width=80)
        drawing.print(tree_of(domain, nodes))
        drawing.save_svg(output, title=domain)
