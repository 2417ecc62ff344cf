"""What the dashboard of a peer with many members costs, in Chromium.

    python -m benchmarks.dashboard

Three real daemons train; the first one answers as if it knew 200 members, of which one disappears
or returns every second. Measured are the time to the first useful drawing, the page's CPU time, and
the daemon's with one viewer.
"""

from __future__ import annotations

import functools
import json
import random
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import networkx
import trio

from cli.gossipd import main as gossipd
from cli.local.daemons import LocalPeer, local_peer, wait_until
from daemon import main as composition
from daemon.api import overlay
from daemon.control import declaring
from daemon.job.local_job import LocalJob
from daemon.node import Node

MEMBERS, DEGREE, CHURN_S, WATCH_S = 200, 8, 1.0, 20.0
BOUNDS = {"first drawing, s": 1.5, "page, CPU ms per s": 100.0, "daemon, % of a core": 5.0}
SIMULATED = "--simulated"
JOB = """
name = "digits"
[model]
name = "linear"
[partition]
parts = 4
[training]
rounds = 100000
local_steps = 200
min_peers = 3
"""


class Crowd:
    """Members that exist only in the answers of the control API."""

    def __init__(self) -> None:
        graph = networkx.random_regular_graph(DEGREE, MEMBERS - 3, seed=1)
        ids = {node: f"{node:03d}".replace("0", "a").ljust(52, "b") for node in graph}
        self.members = [
            {
                "peer": ids[node], "name": f"peer {node}", "state": "alive", "addresses": [],
                "incarnation": 1, "learner": True, "part": None, "self": False,
                "neighbour": node < DEGREE, "links": [ids[other] for other in graph[node]],
                "role": "member", "expires_at": time.time() + 1e6, "train": None, "accuracy": None,
            }
            for node in graph
        ]  # fmt: skip

    async def come_and_go(self, node: Node) -> None:
        """Runs for ever."""
        while True:
            await trio.sleep(CHURN_S)
            member = random.choice(self.members)
            dies = member["state"] == "alive"
            member["state"] = "dead" if dies else "alive"
            about = {"peer": member["peer"], "name": member["name"]}
            node.events.add("member.dead" if dies else "member.returned", about)


def simulate(arguments: list[str]) -> int:
    """Run gossipd with a crowd."""
    crowd = Crowd()

    @functools.wraps(overlay.members)
    async def members(node: Node, job: LocalJob, /) -> list[dict[str, Any]]:
        return await overlay.members(node, job) + crowd.members

    real = declaring.DECLARED["overlay.members"]
    declaring.DECLARED[real.name] = replace(real, handler=members)
    setattr(composition, "watch_identity", crowd.come_and_go)  # noqa: B010
    return gossipd(arguments)


def cpu_share(peer: LocalPeer, page: Any = None) -> float:
    """The part of a core that a daemon takes."""
    before, began = peer.call("node.status")["cpu_s"], time.monotonic()
    if page is None:
        time.sleep(WATCH_S)
    else:
        page.wait_for_timeout(1000 * WATCH_S)
    return float((peer.call("node.status")["cpu_s"] - before) / (time.monotonic() - began))


def page_cpu_s(session: Any) -> float:
    """The CPU time of a page's main thread so far."""
    found = session.send("Performance.getMetrics")["metrics"]
    return float(next(m["value"] for m in found if m["name"] == "TaskDuration"))


def measure(peer: LocalPeer) -> dict[str, float]:
    """The figures of BOUNDS."""
    from playwright.sync_api import sync_playwright

    alone = cpu_share(peer)
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        page = browser.new_page()
        page.goto(peer.call("dashboard.open")["url"], wait_until="commit")
        drawn = (
            f"document.querySelectorAll('#overlay circle').length >= {MEMBERS} && performance.now()"
        )
        while not (first_ms := page.evaluate(drawn)):
            page.wait_for_timeout(10)
        page.wait_for_timeout(3000)
        session = page.context.new_cdp_session(page)
        session.send("Performance.enable")
        before, began = page_cpu_s(session), time.monotonic()
        watched = cpu_share(peer, page)
        page_s = (page_cpu_s(session) - before) / (time.monotonic() - began)
        browser.close()
    figures = (first_ms / 1000, 1000 * page_s, 100 * (watched - alone))
    return dict(zip(BOUNDS, figures, strict=True))


def main() -> int:
    """Returns 1 if a bound is exceeded."""
    if sys.argv[1:2] == [SIMULATED]:
        return simulate(sys.argv[2:])
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        job = Path(folder) / "job.toml"
        job.write_text(JOB)
        environment = ("env", f"PYTHONPATH={Path(__file__).parents[1]}")
        program = ("-m", "benchmarks.dashboard", SIMULATED)
        first = stack.enter_context(
            local_peer("a", Path(folder) / "a", ["--job", str(job)], prefix=environment,
                       program=program)
        )  # fmt: skip
        for name in "bc":
            flags = ["--join", first.ticket]
            stack.enter_context(local_peer(name, Path(folder) / name, flags))
        wait_until(lambda: first.call("train.status")["round"] > 5, 60, "some rounds")
        found = measure(first)
    print(json.dumps({name: round(value, 2) for name, value in found.items()}, indent=2))
    return int(any(found[name] > bound for name, bound in BOUNDS.items()))


if __name__ == "__main__":
    sys.exit(main())
