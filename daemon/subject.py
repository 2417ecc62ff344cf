"""What the classes of the control API's methods have in common."""

from __future__ import annotations

from daemon.job.posting.board import PostedJob
from daemon.node import Node


class Subject:
    """The methods about one subject, for one node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    @property
    def _posted(self) -> PostedJob | None:
        """The network's job."""
        return self._node.session.jobs.board.posted
