"""Gives each job its own view of the daemon's store, so that the keys of jobs do not collide.

The network's first job uses the `Store` itself. An added job has a prefix before its keys. Rounds,
private steps and what was sent are stored by the name of their run, so they need none.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Any, Protocol, TypeVar

from daemon.storage.store import PrivateSteps, Round, Sent, Store

T = TypeVar("T")


class JobStore(Protocol):
    """The methods of `Store` that a job uses."""

    async def in_thread(self, call: Callable[..., T], *args: Any) -> T: ...
    def get(self, key: str, default: str = "") -> str: ...
    def put(self, values: dict[str, str], *, durable: bool = ...) -> None: ...
    def notices(self) -> list[str]: ...
    def put_notices(self, texts: dict[tuple[str, str], str]) -> None: ...
    def runs(self) -> list[str]: ...
    def add_rounds(self, rounds: Iterable[Round]) -> None: ...
    def rounds(
        self, job: str, *, since: int, limit: int, before: int = ...
    ) -> list[dict[str, Any]]: ...
    def overview(self, job: str, points: int) -> list[dict[str, Any]]: ...
    def sent_in_run(self, run: str) -> list[Sent]: ...
    def first_and_last_round(self, job: str) -> list[dict[str, Any]]: ...
    def add_private_steps(self, taken: PrivateSteps) -> None: ...
    def private_steps(self) -> list[PrivateSteps]: ...


class PrefixedStore:
    """The JobStore of an added job."""

    def __init__(self, store: Store, job: str, common: Container[str]) -> None:
        """`common`: the keys whose values are the owner's, whatever is trained."""
        self._store = store
        self._prefix = f"job {job} "
        self._common = common
        self._job = job
        self.in_thread = store.in_thread
        self.runs = store.runs
        self.add_rounds = store.add_rounds
        self.rounds = store.rounds
        self.overview = store.overview
        self.sent_in_run = store.sent_in_run
        self.first_and_last_round = store.first_and_last_round
        self.add_private_steps = store.add_private_steps
        self.private_steps = store.private_steps

    def _named(self, key: str) -> str:
        is_common = key in self._common or key.startswith("record ")  # which are by run
        return key if is_common else self._prefix + key

    def get(self, key: str, default: str = "") -> str:
        """The value of a key."""
        return self._store.get(self._named(key), default)

    def put(self, values: dict[str, str], *, durable: bool = False) -> None:
        """See `Store.put`."""
        named = {self._named(key): value for key, value in values.items()}
        self._store.put(named, durable=durable)

    def notices(self) -> list[str]:
        """Return this job's encoded notices."""
        return self._store.notices(self._job)

    def put_notices(self, texts: dict[tuple[str, str], str]) -> None:
        """See `Store.put_notices`."""
        self._store.put_notices(texts, self._job)
