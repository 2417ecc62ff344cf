"""Owners who do what the manual says: one drafts the job, all start their daemons and approve."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.helpers.job_files import set_rounds
from cli.local.daemons import JOB_S, LocalPeer, PeerFailed, is_finished, local_peer, wait_until
from learner.job.reading import job_from_toml
from learner.job.settings import Job

LIMIT_S = 3600.0


def draft(folder: Path, data: Path, flags: Sequence[str], rounds: int = 0) -> Job:
    """Write job.toml into the folder, with `gossipd init`. `rounds`: see `set_rounds`. Raises
    CalledProcessError."""
    init = [sys.executable, "-m", "cli.gossipd", "init", str(folder), "--data", str(data), *flags]
    subprocess.run(init, check=True, stdout=subprocess.DEVNULL)
    set_rounds(folder / "job.toml", rounds)
    return job_from_toml((folder / "job.toml").read_text(), source="job.toml")


def start(folder: Path, owners: Sequence[Path], stack: ExitStack) -> list[LocalPeer]:
    """A daemon for each owner's data, with the folder's job. Raises PeerFailed."""
    peers: list[LocalPeer] = []
    for data in owners:
        flags = ["--join", peers[0].ticket] if peers else ["--job", str(folder / "job.toml")]
        flags += ["--data", str(data)]
        peers.append(stack.enter_context(local_peer(data.stem, folder / data.stem, flags)))
        peers[-1].approve()
    return peers


def submit(peers: Sequence[LocalPeer], file: Path) -> None:
    """The founder replaces the job, and all approve. Raises CalledProcessError, TimeoutError."""
    before = peers[0].call("job.show")["run"]
    _gossipctl(peers[0], "job", "submit", str(file))
    wait_until(
        lambda: all(peer.call("job.show")["run"] != before for peer in peers), JOB_S, "the new job"
    )
    for peer in peers:
        peer.approve()
    wait_until(lambda: not _have_finished(peers), JOB_S, "the new job has begun")


def finish(peers: Sequence[LocalPeer], file: Path) -> None:
    """Wait for the end, and export the joint model. Raises PeerFailed, TimeoutError."""
    wait_until(lambda: _have_finished(peers), LIMIT_S, "training has finished", poll_s=1.0)
    _gossipctl(peers[0], "model", "export", str(file))


def _have_finished(peers: Sequence[LocalPeer]) -> bool:
    states = {peer.name: peer.call("train.status") for peer in peers}
    for name, status in states.items():
        if status["state"] in ("failed", "incompatible"):
            raise PeerFailed(f"{name} cannot train: {status['reason']}")
    return all(map(is_finished, states.values()))


def _gossipctl(peer: LocalPeer, *words: str) -> None:
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=LIMIT_S)
