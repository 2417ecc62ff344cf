"""Gives each job its own view of the store, so that the keys of different jobs do not collide.

The first job uses the `Store` itself. An added job gets a `PrefixedStore`, which puts the job's id
before its keys.

Some data need no prefix, because they are stored under the unique name of their run: the metrics of
rounds, the steps of private training, and the log of sent data. Notices are stored with the job's
id.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Any, Protocol, TypeVar

from daemon.storage.store import PrivateSteps, Round, Sent, Store

T = TypeVar("T")


class JobStore(Protocol):
    """The methods of `Store` that a job uses. `get`, `put`, `notices` and `put_notices` are
    separate for each job.
    """

    async def in_thread(self, call: Callable[..., T], *args: Any) -> T: ...
    def get(self, key: str, default: str = "") -> str: ...
    def put(self, values: dict[str, str], *, durable: bool = ...) -> None: ...
    def notices(self) -> list[str]: ...
    def put_notices(self, texts: dict[tuple[str, str], str]) -> None: ...
    def runs(self) -> list[str]: ...
    def add_rounds(self, rounds: Iterable[Round]) -> None: ...
    def forget_rounds(self, run: str, after: int) -> None: ...
    def rounds(
        self, run: str, *, since: int, limit: int, before: int = ...
    ) -> list[dict[str, Any]]: ...
    def overview(self, run: str, points: int) -> list[dict[str, Any]]: ...
    def sent_in_run(self, run: str) -> list[Sent]: ...
    def first_and_last_round(self, run: str) -> list[dict[str, Any]]: ...
    def add_private_steps(self, taken: PrivateSteps) -> None: ...
    def private_steps(self) -> list[PrivateSteps]: ...


class PrefixedStore:
    """The `JobStore` of an added job."""

    def __init__(self, store: Store, job: str, common: Container[str]) -> None:
        """`job` is the job's id. `common` has the keys that all jobs share, because they hold the
        owner's decisions for the whole peer.
        """
        self._store = store
        self._prefix = f"job {job} "
        self._common = common
        self._job = job
        self.in_thread = store.in_thread
        self.runs = store.runs
        self.add_rounds = store.add_rounds
        self.forget_rounds = store.forget_rounds
        self.rounds = store.rounds
        self.overview = store.overview
        self.sent_in_run = store.sent_in_run
        self.first_and_last_round = store.first_and_last_round
        self.add_private_steps = store.add_private_steps
        self.private_steps = store.private_steps

    def _full_key(self, key: str) -> str:
        # Keys that begin with "record " contain the name of a run, and so are unique already.
        is_common = key in self._common or key.startswith("record ")
        return key if is_common else self._prefix + key

    def get(self, key: str, default: str = "") -> str:
        """See `Store.get`."""
        return self._store.get(self._full_key(key), default)

    def put(self, values: dict[str, str], *, durable: bool = False) -> None:
        """See `Store.put`."""
        prefixed_values = {self._full_key(key): value for key, value in values.items()}
        self._store.put(prefixed_values, durable=durable)

    def notices(self) -> list[str]:
        """Return this job's encoded notices."""
        return self._store.notices(self._job)

    def put_notices(self, texts: dict[tuple[str, str], str]) -> None:
        """See `Store.put_notices`."""
        self._store.put_notices(texts, self._job)
