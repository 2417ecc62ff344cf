"""Call the owner when something needs attention: run the command `node.notify`.

Rules kept here:
- the owner is called once when something begins, after it has lasted for LASTS_S, and again only
  after it was over;
- what happened goes to the command's standard input as JSON, never into the command, because names
  come from other members;
- a command that fails or hangs is reported, and disturbs nothing else.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import time
from collections.abc import Iterator

import trio

from daemon.advice.doctor import (
    Finding,
    certificate,
    duplicate,
    exclusion,
    other_learners,
    training,
)
from daemon.advice.headline import cut_off
from daemon.config.settings import OCCASIONS
from daemon.node import Node
from learner.job.reasons import APPROVAL

LOOK_S, LASTS_S, LIMIT_S = 10.0, 60.0, 60.0
APPROVE, LEFT_OUT, CUT_OFF, WORSE, CERTIFICATE = OCCASIONS


def occasions(node: Node) -> Iterator[tuple[str, Finding]]:
    """What needs the owner now: one of OCCASIONS, and what was found."""
    found = training(node)
    if (excluded := exclusion(node)) is not None:
        yield LEFT_OUT, excluded
    elif found.state == "problem":
        yield APPROVE if node.local.progress.told == APPROVAL else LEFT_OUT, found
    elif (other := duplicate(node) or next(other_learners(node), None)) is not None:
        yield LEFT_OUT, other
    if (separated := cut_off(node)) is not None:
        yield CUT_OFF, Finding("network", "problem", separated.sentence, separated.advice)
    if worse := node.local.progress.worse:
        yield WORSE, Finding("training", "problem", worse)
    if node.signer is not None and (found := certificate(node)).state == "problem":
        yield CERTIFICATE, found


async def call_owner(node: Node) -> None:
    """Watch for occasions and call the owner, for ever."""
    since: dict[str, float] = {}
    called: set[str] = set()
    while True:
        now, found = trio.current_time(), dict(occasions(node))
        since = {occasion: since.get(occasion, now) for occasion in found}
        called &= since.keys()
        command, wanted = node.config.node.notify, node.config.node.notify_about
        for occasion, finding in found.items():
            lasts = now - since[occasion] >= LASTS_S
            if command and lasts and occasion in wanted and occasion not in called:
                called.add(occasion)
                await _call(node, command, occasion, finding)
        await trio.sleep(LOOK_S)


async def _call(node: Node, command: str, occasion: str, finding: Finding) -> None:
    """Run the command with one occasion."""
    told = {
        "occasion": occasion, "found": finding.found, "remedy": finding.remedy,
        "name": node.overlay.members.me.name, "peer": node.overlay.my_id,
        "network": node.overlay.network_id, "data_dir": str(node.config.data_dir),
        "at": time.time(),
    }  # fmt: skip
    reason = f"it did not end within {LIMIT_S:g} s"
    with trio.move_on_after(LIMIT_S):
        try:
            done = await trio.run_process(
                shlex.split(command), stdin=json.dumps(told).encode(), check=False,
                stdout=subprocess.DEVNULL, capture_stderr=True,
            )  # fmt: skip
            last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            reason = f"exit code {done.returncode}: {last[:200]}" if done.returncode else ""
        except (OSError, ValueError) as error:
            reason = str(error)
    node.report("owner.called", {"occasion": occasion, "failed": reason})
