"""The keys of the control API's results, from the answers of a small network.

Two real daemons train a small job. Then every method is called, in an order in which each has
something to answer: a method that ends a peer comes last.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from cli.local.daemons import LocalPeer, local_peer, wait_until

START_S = 120.0
JOB = """
[model]
name = "linear"
[training]
rounds = {rounds}
local_steps = 2
min_peers = 2
"""
TABLE = """
[model]
name = "linear"
[data]
source = "csv:{table}"
[data.columns]
"age" = {{kind = "number", typical = 60, spread = 20}}
"outcome" = {{kind = "yes/no", predict = true}}
[partition]
kind = "none"
"""
# Their keys are names of peers, runs, causes or figures.
MAPS = (
    "connections", "declared_by_run", "names", "neighbour_states", "trust.refused",
    "trust.refused.*", "reported", "suspicious", "weights", "figures", "in_job", "changed",
    "data.columns", "members", "versions",
)  # fmt: skip
# Described elsewhere: the OpenRPC document, and the data of events.
OPAQUE = ("methods", "info", "components", "x-events", "events.data")


def from_answers(keep: Callable[[tuple[str, Any]], None] = lambda _: None) -> set[str]:
    """The lines of the surface: `result METHOD KEY`, with dots between nested keys.

    `keep` gets each method with its answer."""
    with TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        root = Path(folder)
        first = root / "job.toml"
        first.write_text(JOB.format(rounds=3))
        one = stack.enter_context(local_peer("one", root / "1", ["--job", str(first)]))
        other = stack.enter_context(local_peer("other", root / "2", ["--join", one.ticket]))
        _wait(one, lambda train: train["state"] == "finished")
        found = {f"result gossipd start --json {key}" for key in one.facts}
        for method, answer in _answers(one, other, root):
            keep((method, answer))
            found |= {f"result {method} {key}" for key in _keys(answer, "")}
            if method == "events.list":
                # The source code does not spell out the keys of this event.
                rounds = [event for event in answer["events"] if event["kind"] == "train.round"]
                found |= {f"result event train.round {key}" for key in rounds[-1]["data"]}
    return found


def _answers(one: LocalPeer, other: LocalPeer, root: Path) -> Iterator[tuple[str, Any]]:
    model = str(root / "model.safetensors")
    finished = one.call("job.show")["run"]
    yield from _called(
        one,
        ("rpc.discover", {}), ("node.info", {}), ("node.status", {}), ("node.doctor", {}),
        ("overlay.members", {}), ("overlay.topology", {}),
        ("overlay.join", {"address": other.address}), ("network.invite", {}),
        ("network.tickets", {}), ("train.status", {}), ("job.show", {}), ("job.record", {}),
        ("metrics.get", {}),
        ("events.list", {}),
        ("privacy.show", {}), ("privacy.sent", {}), ("model.evaluate", {}),
        ("model.export", {"path": model}), ("model.import", {"path": model}), ("model.list", {}),
        ("dashboard.open", {}), ("job.submit", {"toml": JOB.format(rounds=10**6)}),
    )  # fmt: skip
    _wait(one, lambda train: train["state"] == "training" and train["rounds"] == 10**6)
    yield from _waits_for_partner(one)
    table = root / "table.csv"
    table.write_text("age,outcome\n" + "".join(f"{20 + n % 50},{n % 2}\n" for n in range(300)))
    one.call("job.submit", toml=TABLE.format(table=table))
    yield "data.figures", (shown := one.call("data.figures"))
    run = {"run": shown["run"]}
    yield from _called(
        one, ("data.share", {**run, "figures": shown["figures"]}), ("data.scales", {}),
        ("data.agree", run), ("job.submit", {"toml": JOB.format(rounds=10**6), "replace": True}),
    )  # fmt: skip
    _wait(one, lambda train: train["state"] == "training" and train["rounds"] == 10**6)
    yield from _called(
        one,
        ("job.approve", {"run": one.call("job.show")["run"]}),
        ("train.allow", {"names": ["a.b:c"]}), ("train.disallow", {"names": ["a.b:c"]}),
        ("model.gather", {"folder": str(root), "moments": 1}),
        ("model.delete", {"runs": [finished]}),
        ("job.pause", {}), ("job.stop", {}), ("job.resume", {}),
        ("train.pause", {}), ("train.resume", {}), ("train.stop", {}),
        ("train.prepare", {"version": 2}),
        ("privacy.confirm", {"epsilon": 0.0}), ("privacy.reset", {}), ("train.start", {}),
        ("train.block", {"peer": other.peer_id}), ("train.unblock", {"peer": other.peer_id}),
        ("network.cancel", {"ticket": one.call("network.tickets")[0]["id"]}),
        ("network.deputize", {"peer": other.peer_id}),
    )  # fmt: skip
    wait_until(lambda: bool(other.events("deputy.appointed")), START_S, "a deputy", poll_s=0.2)
    yield from _called(other, ("network.take_over", {}))
    yield from _called(
        one, ("network.rotate", {}), ("network.revoke", {"peer": other.peer_id}), ("node.stop", {})
    )
    yield from _called(other, ("overlay.leave", {}))


def _waits_for_partner(peer: LocalPeer) -> Iterator[tuple[str, Any]]:
    """The key `waiting` of three methods, once it names a partner. A peer may have been the slower
    one in each round of a short job."""
    paths = {"train.status": (), "node.status": ("train",), "metrics.get": ("current",)}
    for method, path in paths.items():
        deadline = time.monotonic() + START_S
        while True:
            status = peer.call(method)
            waiting = (status[path[0]] if path else status)["waiting"]
            if waiting["peers"] or time.monotonic() > deadline:
                break
            time.sleep(0.1)
        yield method, {path[0]: {"waiting": waiting}} if path else {"waiting": waiting}


def _called(peer: LocalPeer, *calls: tuple[str, dict[str, Any]]) -> Iterator[tuple[str, Any]]:
    for method, parameters in calls:
        yield method, peer.call(method, **parameters)


def _wait(peer: LocalPeer, condition: Any) -> None:
    wait_until(lambda: condition(peer.call("train.status")), START_S, "training", poll_s=0.2)


def _keys(answer: Any, path: str) -> Iterator[str]:
    """The paths of all keys; `*` stands for a name that differs from network to network."""
    if isinstance(answer, list):
        for item in answer:
            yield from _keys(item, path)
    elif isinstance(answer, dict) and path not in OPAQUE:
        is_map = path.endswith(MAPS)
        for key, value in answer.items():
            inner = f"{path}.{'*' if is_map else key}".lstrip(".")
            yield inner
            yield from _keys(value, inner)
