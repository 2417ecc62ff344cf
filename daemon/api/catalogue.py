"""The control API's methods for several jobs in one network: list, add, join, leave and remove."""

from __future__ import annotations

from typing import Any

from daemon.api.training import NO_ORDERS, checked_job
from daemon.catalogue import Added, Terms
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.posting.authors import NotAnAuthor
from daemon.job.posting.board import JobRejected
from daemon.job.posting.orders import REMOVE
from daemon.node import Node
from daemon.subject import Subject

SHORT = 4  # digits of an id
FIRST = "the network's first job cannot be removed; replace it: gossipctl job submit FILE"


class CatalogueApi(Subject):
    """All jobs of the network."""

    async def jobs(self) -> dict[str, Any]:
        """The network's jobs, the first one first.

        `job` is the id of an added job, '' for the first one; `joined`: this peer trains it;
        `trainers`: the names of the members that do. The rest is as in train.status and
        job.show."""
        node = self._node
        learners = [r.peer_id for r in node.overlay.members.live() if r.learner]
        found = [] if self._posted is None else [
            _brief(node, "", learners, joined=node.overlay.my_id in learners)
        ]  # fmt: skip
        for added in node.catalogue.shown():
            trainers = node.catalogue.trainers(added.id)
            found.append(_brief(node.in_job(added), added.id, trainers, joined=added.is_trained))
        return {"jobs": found}

    async def add(
        self, job: dict[str, Any] | None = None, toml: str | None = None, data: str = "",
        script: str = "", priority: int = 0,
    ) -> dict[str, Any]:  # fmt: skip
        """Put a job (as an object, or as TOML text) beside the others, and train it here.

        The others as in job.join."""
        parsed = await checked_job(self._node.config, job, toml)
        try:
            added = await self._node.catalogue.add(parsed, Terms(True, data, script, priority))
        except (NotAnAuthor, JobRejected) as error:
            raise refused(str(error)) from None
        return _answer(added)

    async def join(
        self, name: str, data: str = "", script: str = "", priority: int = 0
    ) -> dict[str, Any]:
        """Train a job of job.list, by its name or id. It may wait for the owner's approval.

        `data`: the source of this peer's data for it; `script`: the command of its training
        script. '' is as in the configuration. Of jobs that cannot run at the same time, one with a
        higher `priority` goes first."""
        if (added := _named(self._node, name)) is None:
            await self._first(joined=True)
            return {"job": "", "name": name, "joined": True}
        terms = Terms(True, data, script, priority)
        return _answer(await self._node.catalogue.join(added.id, terms))

    async def leave(self, name: str) -> dict[str, Any]:
        """Train a job of job.list no longer. Its model stays, and the others go on."""
        if (added := _named(self._node, name)) is None:
            await self._first(joined=False)
            return {"job": "", "name": name, "joined": False}
        return _answer(await self._node.catalogue.join(added.id, Terms()))

    async def remove(self, name: str) -> dict[str, Any]:
        """End an added job at all peers, for good. Needs the right to submit jobs."""
        if (added := _named(self._node, name)) is None:
            raise refused(FIRST)
        try:
            added.session.orders.give(REMOVE)
        except NotAnAuthor:
            raise refused(NO_ORDERS) from None
        return _answer(added)

    async def _first(self, *, joined: bool) -> None:
        """Train the first job, or do not; trackers never do."""
        node = self._node
        if not node.config.learner.enabled:
            raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")
        await node.take_part(joined)


def chosen(node: Node, name: str) -> Added | None:
    """The added job that a client means, None for the first one. Without a name, it is the one that
    this peer trains. Raises RpcError (job_invalid)."""
    if name:
        return _named(node, name)
    joined = [added for added in node.catalogue.shown() if added.is_trained]
    return joined[0] if len(joined) == 1 and not node.overlay.members.me.learner else None


def _named(node: Node, name: str) -> Added | None:
    """The added job with this name or id, None for the first one. Raises RpcError."""
    first = node.session.jobs.board.posted
    found: list[Added | None] = [added for added in node.catalogue.shown() if added.name == name]
    if not found and len(name) >= SHORT:  # an id also finds a removed job, whose models are here
        found += [added for job, added in node.catalogue.added.items() if job.startswith(name)]
    if first is not None and name in (first.job.name, first.run):
        found.append(None)
    if len(found) != 1:
        what = f"{len(found)} jobs are" if found else "no job is"
        message = f"{what} called {name[:64]!r}; gossipctl job list shows them, with their ids"
        raise job_invalid(message)
    return found[0]


def _answer(added: Added) -> dict[str, Any]:
    assert added.posted is not None
    return {"job": added.id, "name": added.posted.job.name, "joined": added.is_trained}


def _brief(node: Node, job: str, trainers: list[str], *, joined: bool) -> dict[str, Any]:
    """One job of the list."""
    local, board = node.local, node.session.jobs.board
    assert board.posted is not None
    brief = board.posted.brief()
    author = brief["author"]
    return {
        **brief,
        "job": job,
        "joined": joined,
        "trainers": [local.name_of(peer) for peer in trainers],
        "author_name": author and local.name_of(author),
        "unapproved": board.unapproved,
        "state": local.progress.state,
        "round": local.progress.round,
        "rounds": board.posted.job.training.rounds,
    }
