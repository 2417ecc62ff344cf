"""Links all members of a small network with each other, and lets them mix on the complete graph."""

from __future__ import annotations

from dataclasses import replace

import trio

from daemon.job.life import Activity, State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import REPORT_S
from learner.job.plans import topology_for
from learner.job.settings import Job

LINKS_S = 5.0  # how long a round waits for links that it has just asked for
# A link is *overdue* if it has been missing this long. Two members behind routers first have to
# find a relay.
OVERDUE_S = 60.0


async def link_with_all(local: LocalPeer, job: Job, *, is_wanted: bool) -> None:
    """Ask the overlay for links to all members, or withdraw that request."""
    overlay = local.overlay
    others = set(overlay.graph.learners()) - {overlay.my_id}
    # No request is needed if the topology links this peer with all members anyway.
    is_jobs_graph = overlay.graph.choice.name == job.gossip.topology
    if is_jobs_graph and others <= overlay.graph.topology.links(overlay.my_id):
        is_wanted = False
    if overlay.graph.choice.links_all == is_wanted:
        return
    overlay.set_topology(replace(overlay.graph.choice, links_all=is_wanted))
    # Wait until each member has reported its state, which shows that its link is up.
    with trio.move_on_after(LINKS_S):
        while is_wanted and not all(map(local.view.state, others)):
            await local.changed()


def _unlinked(local: LocalPeer) -> set[str]:
    """Return the live members that would train with this peer, but have no link to it."""
    willing = local.trainers.live_others() - local.members.left_out
    return willing.intersection(local.overlay.graph.learners()) - local.overlay.links.keys()


def overdue_links(local: LocalPeer) -> set[str]:
    """Return the members whose link is overdue. Starts the clock of each newly missing link."""
    now = trio.current_time()
    unlinked = _unlinked(local)
    for peer in unlinked:
        local.unlinked_since.setdefault(peer, now)
    return {peer for peer in unlinked if now >= local.unlinked_since[peer] + OVERDUE_S}


async def await_first_links(local: LocalPeer) -> None:
    """Before a run's first round, wait for the missing links to the other members.

    The first exchanges would otherwise fill the lines, and hold up the opening of those links.
    A link that is already overdue, as in a later run, is not awaited.
    """
    me = local.name_of(local.overlay.my_id)
    overdue = overdue_links(local)
    with local.doing(None) as status, trio.move_on_after(OVERDUE_S):
        while not local.pause and (missing := _unlinked(local) - overdue):
            reason = f"there is no link between {me} and {local.names_of(missing)} yet"
            status.change(Activity(State.WAITING, reason))
            local.send_state()  # the partners do not wait for a silent peer
            with trio.move_on_after(REPORT_S):
                while not local.pause and missing <= _unlinked(local):
                    await local.changed()
            overdue = overdue_links(local)


def choose_graph(local: LocalPeer, job: Job, *, max_owners: int) -> None:
    """Choose the complete graph while the network is small."""
    overlay = local.overlay
    name = topology_for(job, len(overlay.graph.learners()), max_owners)
    if overlay.graph.choice.name != name:
        overlay.set_topology(replace(overlay.graph.choice, name=name))
