"""``nervix graph``: a domain's dataflow graph as a tree, Mermaid, DOT or JSON."""

from __future__ import annotations

from pathlib import Path

import click
from rich.text import Text
from rich.tree import Tree

from nervix_ffi._results.graph import Graph, GraphNode
from nervix_ffi._util.text import printable
from nervix_ffi.cli._common import open_session, with_common_options
from nervix_ffi.cli._output import out, print_json

_COLOURS = {"relay": "cyan", "ingestor": "green", "emitter": "magenta"}
_SUFFIXES = {".mmd": "mermaid", ".mermaid": "mermaid", ".dot": "dot", ".gv": "dot"}


def render_tree(graph: Graph) -> Tree:
    """Draw the graph from its sources. A node with several inputs is expanded once."""
    by_id = {node.id: node for node in graph.nodes}
    targets = {edge.target for edge in graph.edges}
    drawn: set[GraphNode] = set()

    def draw(parent: Tree, node: GraphNode, link: str = "data") -> None:
        detail = node.kind if link == "data" else f"{node.kind} ({link})"
        label = Text(printable(node.name), _COLOURS.get(node.kind, "yellow"))
        label.append(f"  {printable(detail)}{', see above' if node in drawn else ''}", "dim")
        branch = parent.add(label)
        if node not in drawn:
            drawn.add(node)
            for edge in graph.edges:
                if edge.source == node.id:
                    draw(branch, by_id[edge.target], edge.kind)

    tree = Tree(Text(graph.domain, style="bold"))
    for node in sorted(graph.nodes, key=lambda node: (node.id in targets, node.kind == "relay")):
        if node not in drawn:
            draw(tree, node)
    return tree


@click.command()
@click.option(
    "--format", "syntax", type=click.Choice(["mermaid", "dot"]), help="Export instead of drawing."
)
@click.option("-o", "--output", metavar="FILE", help="Export to a .mmd or .dot file.")
@with_common_options
def graph(syntax: str | None, output: str | None, json: bool) -> None:
    """Draw the dataflow graph of a domain, or export it as Mermaid or DOT."""
    if json and (syntax or output):
        raise click.UsageError("--json cannot be combined with --format or --output.")
    if output and not (syntax := syntax or _SUFFIXES.get(Path(output).suffix.lower())):
        raise click.UsageError("Name a .mmd or .dot file, or pass --format.")
    with open_session() as session:
        dataflow = session.graph()
    if json:
        nodes = [node._asdict() for node in dataflow.nodes]
        print_json({"nodes": nodes, "edges": [edge._asdict() for edge in dataflow.edges]})
    elif syntax is None:
        out.print(render_tree(dataflow))
    else:
        with click.open_file(output or "-", "w", encoding="utf-8") as file:
            click.echo(dataflow.to_dot() if syntax == "dot" else dataflow.to_mermaid(), file)
