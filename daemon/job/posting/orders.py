"""Gives and obeys orders, including the order to end a run with the merge.

Each peer copies the newest valid order into its `LocalPeer`, where the training tasks read it.

Rules kept here:
- the newest order counts. But a stored one without a signature for this job lifts no stop;
- an order is for one run. An owner's local pause or stop applies independently of it.
"""

from __future__ import annotations

from daemon.job.posting.authors import Authors, MayNotSubmit
from daemon.job.posting.notice_signatures import overruled_orders
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Notice
from daemon.job.state.topics import GO_ON, MERGE, ORDER, PAUSE, REMOVE, STOP, Topic


class Orders:
    """The orders for the current run. `authors` says why a member may not give any."""

    def __init__(self, local: LocalPeer, notices: Notices, authors: Authors) -> None:
        self._local = local
        self._notices = notices
        self._authors = authors
        self.is_removed = False  # whether the newest order is to remove the job

    def give(self, order: str) -> None:
        """Send an order to all peers. Raises MayNotSubmit."""
        if reason := self._authors.own_objection():
            raise MayNotSubmit(reason)
        # Date the order after the last one, so that it counts even if this clock is behind.
        after = max((notice.proof.at for notice in self._valid(ORDER)), default=0)
        self._notices.post(ORDER.name, order, run=self._local.progress.run, after=after)
        self.obey()

    def merge(self) -> None:
        """Give the order to merge. It has its own topic, so a later order does not replace it."""
        self._notices.publish(MERGE, "end", run=self._local.progress.run, at_once=True)
        self.obey()

    def obey(self) -> None:
        """Copy the newest valid orders into `LocalPeer`."""
        local = self._local
        newest = self._newest_valid()
        local.merges_for_all = self._newest_valid(MERGE) is not None
        # These two fields say who has given the order, or are '' if there is no such order. So
        # GO_ON needs no case of its own: it leaves both empty.
        before = local.paused_for_all, local.stopped_for_all
        local.paused_for_all = ""
        local.stopped_for_all = ""
        self.is_removed = newest is not None and newest.text == REMOVE
        if newest is not None:
            name = local.name_of(newest.peer)
            if newest.text == PAUSE:
                local.paused_for_all = f"for everybody, by {name}"
            elif newest.text == STOP:
                local.stopped_for_all = f"for everybody, by {name}"
            elif newest.text == REMOVE:
                local.stopped_for_all = f"for good, by {name}"
        if before != (local.paused_for_all, local.stopped_for_all):
            order = newest.text if newest is not None else GO_ON
            author = newest.peer if newest is not None else ""
            local.report("job.ordered", {"order": order, "from": author})

    def was_removed_by_revoked(self) -> bool:
        """Whether the newest order was to remove the job, and its sender had the right to give
        orders but has been revoked since. `is_removed` ignores such an order.
        """
        valid_order = self._newest_valid()
        for notice in self._notices.of_revoked(ORDER.name):
            is_removal = notice.run == self._local.progress.run and notice.text == REMOVE
            is_newest = valid_order is None or valid_order.proof.at < notice.proof.at
            if is_removal and is_newest and self._authors.has_role(notice.proof.chain):
                return True
        return False

    def _newest_valid(self, topic: Topic[str] = ORDER) -> Notice | None:
        """Return the order on a topic that counts."""
        orders = self._valid(topic)
        overruled = overruled_orders(orders)
        counting = (order for order in orders if order not in overruled)
        return max(counting, key=lambda order: order.rank, default=None)

    def _valid(self, topic: Topic[str]) -> list[Notice]:
        """Return the current run's notices on a topic from members that may give orders."""
        orders = self._notices.about(topic.name, self._local.progress.run)
        return [notice for notice in orders if not self._authors.objection_to(notice.proof.chain)]
