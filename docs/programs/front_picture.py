"""Draw the README's picture from a real run: a crash, the repair and a new peer.

    python -m docs.programs.front_picture

Six daemons train on a ring, where a repair is easy to see. Every edge, time and accuracy in the
picture comes from their control API.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import networkx
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until

PICTURE = Path(__file__).parents[1] / "images" / "crash-and-repair.png"
FIRST = "ABCDEF"
KILLED = "C"
NEW = "G"
PHASE_ROUNDS = 70
LIMIT_S = 300.0
BLUE = "#0969da"
COLOURS = {KILLED: "#cf222e", NEW: "#1a7f37"}
JOB = f"""
partition = {{kind = "dirichlet", alpha = 0.5, parts = {len(FIRST) + 1}}}
gossip.topology = "ring"
optimizer.lr = 0.015
training = {{rounds = 10000, local_steps = 2, evaluate_every = 1, min_peers = {len(FIRST) - 1}}}
"""


@dataclass
class Run:
    """What was seen: the graphs with their captions, and each peer's accuracy by round."""

    graphs: list[tuple[str, networkx.Graph]] = field(default_factory=list)
    accuracies: dict[str, dict[int, float]] = field(default_factory=dict)


def observe(folder: Path, stack: ExitStack) -> Run:
    """Start the daemons, kill one, and let a new one join."""
    run = Run()
    peers: dict[str, LocalPeer] = {}

    def start(name: str) -> None:
        flags = ["--part", f"{(FIRST + NEW).index(name) + 1}/{len(FIRST) + 1}"]
        if peers:
            flags += ["--join", peers["A"].ticket]
        peers[name] = stack.enter_context(local_peer(name, folder / name, flags))

    def train(name: str) -> None:
        goal = len(_accuracies(peers[name])) + PHASE_ROUNDS
        wait_until(lambda: len(_accuracies(peers[name])) >= goal, LIMIT_S, "rounds", poll_s=0.2)
        run.accuracies |= {name: _accuracies(peer) for name, peer in peers.items()}

    for name in FIRST:
        start(name)
    peers["A"].call("job.submit", toml=JOB)
    train(KILLED)
    run.graphs.append(("Six peers train", _partners(peers)))

    killed_at = peers.pop(KILLED).kill()
    wait_until(lambda: _is_ring(peers), LIMIT_S, "the repair", poll_s=0.02)
    repaired_s = time.time() - killed_at
    known_at = max(peer.events("member.dead")[0]["at"] for peer in peers.values())
    run.graphs.append((f"kill -9: all know in {known_at - killed_at:.2f} s", run.graphs[0][1]))
    run.graphs.append((f"Ring closed after {repaired_s:.2f} s", _partners(peers)))

    start(NEW)
    train(NEW)
    run.graphs.append(("A new peer joins", _partners(peers)))
    return run


def _accuracies(peer: LocalPeer) -> dict[int, float]:
    rows = peer.call("metrics.get", limit=10_000)["history"]
    return {row["round"]: 100 * row["accuracy_after"] for row in rows if row["accuracy_after"]}


def _partners(peers: dict[str, LocalPeer]) -> networkx.Graph:
    """Return the graph of the peers that have mixed their models in their last rounds."""
    names = {peer.peer_id: name for name, peer in peers.items()}
    graph = networkx.DiGraph()
    for name, peer in peers.items():
        for partner in peer.call("train.status")["weights"] or ():
            graph.add_edge(name, names.get(partner, KILLED))
    return graph.to_undirected(reciprocal=True)


def _is_ring(peers: dict[str, LocalPeer]) -> bool:
    has_heard = all(peer.events("member.dead") for peer in peers.values())
    return has_heard and dict(_partners(peers).degree) == dict.fromkeys(peers, 2)


def draw(run: Run) -> None:
    """Write the picture: the four graphs above the accuracies."""
    figure = Figure(figsize=(10, 4), layout="constrained")
    panels = figure.subplot_mosaic("0123;aaaa")
    before = run.graphs[0][1]
    order = [name for name, _ in networkx.find_cycle(before)]
    later, earlier = sorted(map(order.index, run.graphs[-1][1][NEW]), reverse=True)
    order.insert(later if later - earlier <= 2 else 0, NEW)
    places = networkx.circular_layout(order)
    for number, (caption, graph) in enumerate(run.graphs):
        edge_colours = []
        for edge in graph.edges:
            if number == 1 and KILLED in edge:
                edge_colours.append("#ffcecb")
            elif number and not run.graphs[number - 1][1].has_edge(*edge):
                edge_colours.append(COLOURS[NEW])
            else:
                edge_colours.append("#8c959f")
        colours = [COLOURS.get(name, BLUE) if number else BLUE for name in graph]
        panel = panels[str(number)]
        networkx.draw_networkx(
            graph,
            places,
            ax=panel,
            node_color=colours,
            edge_color=edge_colours,
            width=2,
            font_color="white",
            font_size=10,
        )
        panel.set(title=caption, xlim=(-1.5, 1.5), ylim=(-1.25, 1.25), aspect="equal")
        panel.set_axis_off()
    _draw_accuracies(panels["a"], run)
    figure.savefig(PICTURE, dpi=130)


def _draw_accuracies(panel: Axes, run: Run) -> None:
    for name, curve in run.accuracies.items():
        style = {"color": BLUE, "linewidth": 1, "alpha": 0.45}
        if name in COLOURS:
            style = {"color": COLOURS[name], "linewidth": 2, "zorder": 3}
        panel.plot(list(curve), list(curve.values()), **style)
    marks = {
        KILLED: (max(run.accuracies[KILLED]), "crashes"),
        NEW: (min(run.accuracies[NEW]), "starts from its\nneighbours' models"),
    }
    for name, (at, text) in marks.items():
        arrow = {"arrowstyle": "->", "color": COLOURS[name]}
        point = (at, run.accuracies[name][at])
        panel.annotate(
            f"{name} {text}", point, (at, 20), color=COLOURS[name], ha="center", arrowprops=arrow
        )
    panel.set(xlabel="round", ylabel="accuracy on digits, %", ylim=(0, 100), xlim=(0, None))
    panel.spines[["top", "right"]].set_visible(False)


def main() -> None:
    """Make the run, and draw it."""
    interrupt_on_sigterm()
    with TemporaryDirectory() as folder, ExitStack() as stack:
        run = observe(Path(folder), stack)
    draw(run)


if __name__ == "__main__":
    main()
