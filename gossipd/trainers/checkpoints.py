"""Refuses a trainer that has resumed the checkpoint of another run.

A checkpoint brings its step, its optimizer's settings and its schedule. In another run, the trainer
would take the wrong number of steps at the old rate, and the run would be listed under values with
which it has not trained.

A callback puts the run's *key* into each checkpoint. A checkpoint without one, as from Ignite, is
refused only if it has steps and the run has none. The check comes before `attach` where that is
possible, because the leader's `attach` begins the run from the checkpoint's weights.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from gossipd.attaching import attach
from gossipd.client import ControlError, Target, laboratory_folder, locate
from gossipd.peer import Peer
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.processes.ranks import current_ranks, in_first_process
from gossipd.script.protocol import Refused
from gossipd.script.runs.config import declared_config
from gossipd.script.runs.identity import RunIdentity, identify

RUN_KEY = "gossipd_run"  # the name under which a checkpoint has the key
OTHER_RUN = (
    "this trainer has resumed a checkpoint of another run, at step {}, and would train with that"
    " run's learning rate and schedule. Keep each run's checkpoints in gossipd.run_folder()"
    " (gossipd manual one-machine), which needs gossipd.config or a name in run=…, or start without"
    " this checkpoint. To begin from its model, load only the weights"
)


def attach_trainer(
    model: Any, options: Mapping[str, Any], *, resumed_at: int, resumed_key: str = ""
) -> tuple[Peer, str]:
    """Call `attach` with `options`. Returns the peer, and the key for the trainer's checkpoints;
    that is '' without a daemon.

    `resumed_at` is the step of the checkpoint that the trainer has resumed, or 0. `resumed_key` is
    that checkpoint's key, or ''. Raises Refused if it belongs to another run.
    """
    if options.get("alone") or is_alone() or laboratory_folder() is not None:
        return attach(model, in_trainer=True, **options), ""
    target = locate(data_dir=options.get("data_dir"))
    name = options.get("run", "")
    ranks = current_ranks()
    if resumed_at and (run := in_first_process(ranks, lambda: _coming_run(target, name))):
        has_other_key = resumed_key not in ("", run.key())
        if run.is_new or has_other_key:
            raise Refused(OTHER_RUN.format(resumed_at))
    peer = attach(model, in_trainer=True, **options)
    # Only the first process has learnt the experiment's number.
    number = ranks.share(declared_config().experiments.get(str(target.socket_path), 0))
    run = RunIdentity(name, number)
    is_at_start = peer.is_in_job and not peer.steps_done
    # All runs of a plain script have one key. A run that was interrupted in its first turn has no
    # steps either, but then the checkpoint has at most those of a turn.
    turn_steps = peer.steps / max(1, peer.rounds)
    is_other = resumed_at > turn_steps if run.is_plain else resumed_key != run.key()
    if resumed_at and is_at_start and is_other:
        peer.close()
        raise Refused(OTHER_RUN.format(resumed_at))
    return peer, run.key()


def _coming_run(target: Target, name: str) -> RunIdentity | None:
    """Return None if the daemon names no run. If that is a problem, `attach` reports it."""
    try:
        return identify(target, name)
    except (ControlError, Refused):
        return None
