"""Real answers of the home page's methods, for the reference.

The daemon gets a studies folder of its own, so that the studies of the real user stay untouched.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

from cli.local.daemons import LocalPeer, local_peer
from gossipd_study.home.directories import directory_id, register
from gossipd_study.page.steps.state import Steps


def call_home(call: Callable[..., Any], founder: LocalPeer) -> None:
    """Call each method. The `founder` has a study that another site has joined."""
    call(founder, "steps.reach", way="network")
    for method in ("steps.reachability", "steps.studies"):
        call(founder, method)
    draft = call(founder, "steps.add")["job"]
    founder.call_about(draft, "steps.choose", upload=Steps(founder.data_dir).state.in_use)
    ticket = founder.call("network.invite")["ticket"]
    with (
        TemporaryDirectory(prefix="gossipd-") as folder,
        mock.patch.dict(os.environ, XDG_DATA_HOME=folder),
        local_peer("west", Path(folder, "west")) as peer,
    ):
        call(peer, "home.open")
        call(peer, "home.new")
        call(peer, "home.join", text=ticket)
        peer.call("steps.ticket", text=ticket)
        (entry,) = call(peer, "home.list")
        for method in ("home.enter", "home.deletion", "home.export", "home.delete"):
            call(peer, method, directory=entry["directory"])
        register(founder.data_dir)
        call(peer, "home.discard", directory=directory_id(founder.data_dir))
