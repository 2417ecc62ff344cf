"""Tells the user of `gossipd run` after Ctrl-C that the partners go on, and how to rejoin them."""

from __future__ import annotations

from daemon.job.life import State
from gossipd.client import ControlError
from gossipd.daemon import Daemon

UNDER_WAY = (
    State.STARTING,
    State.BOOTSTRAPPING,
    State.WAITING,
    State.TRAINING,
    State.PAUSED,
    State.NO_SCRIPT,
)


def after_interrupt(daemon: Daemon, *, is_fresh: bool, keeps_daemon: bool) -> str:
    """Return the message if this peer and some neighbour are within a run, and otherwise ''.

    `is_fresh` says that the command had the flag --fresh. `keeps_daemon` says that the daemon keeps
    running after the command.
    """
    try:
        status = daemon.call("train.status")
        job = daemon.call("job.show")["job"]
    except ControlError:  # the user was already told that the daemon does not answer
        return ""
    has_partners = any(peer["state"] in UNDER_WAY for peer in status["neighbour_states"].values())
    if job is None or status["state"] not in UNDER_WAY or not has_partners:
        return ""
    text = "Ctrl-C has ended only this peer's script. The partners go on with the run"
    if (min_peers := job["training"]["min_peers"]) > 1:
        text += f" while {min_peers} peers train, and wait otherwise"
    text += f". To rejoin it, run the same command {'without --fresh' if is_fresh else 'again'}"
    stop = "gossipctl job stop" if keeps_daemon else "gossipctl job stop, beside a running daemon"
    return f"{text}. To stop it for all, its leader types {stop}"
