"""Runs many tasks in parallel, in processes on this machine or on a Ray cluster.

Each task of the queue is a function with its arguments, usually one run of an experiment file.

Rules kept here:
- each result is yielded as soon as its task ends, so that the caller can store it;
- the worker processes end with this process, also if it is killed;
- the result of a task does not depend on where the task runs.
"""

from __future__ import annotations

import multiprocessing
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from typing import Any, Literal, TypeVar

from gossipd.cores import usable_cores
from gossipd.installing import install_command
from gossipd.printable import escape_output
from gossipd.system.machine import MAX_POOL_WORKERS
from learner.errors import LearnerError

T = TypeVar("T")
Engine = Literal["local", "ray"]


def completed(
    tasks: Sequence[partial[T]],
    *,
    workers: int = 0,
    engine: Engine = "local",
    on_round: Callable[[int], None] | None = None,
) -> Iterator[tuple[int, T]]:
    """Yield (index in `tasks`, result) for each task as it ends.

    The tasks run in `workers` processes (default: one per core). With one worker or one task they
    run in this process. Only then do they get the progress callback `on_round`, which another
    process could not call. A task that raises LearnerError does not stop the others. The error of
    the first such task is raised at the end.
    """
    count = workers or usable_cores()
    if engine == "ray" and tasks:
        ended = _on_ray(tasks)
    elif count == 1 or len(tasks) <= 1:
        ended = _in_this_process(tasks, on_round)
    else:
        ended = _in_processes(tasks, min(count, len(tasks)))
    errors = {}
    for number, get_result in ended:
        try:
            result = get_result()
        except LearnerError as error:
            errors[number] = error
        else:
            yield number, result
    if errors:
        raise errors[min(errors)]


Ended = Iterator[tuple[int, Callable[[], T]]]
"""The indices of ended tasks, each with a function that returns its result or raises its error."""


def _in_this_process(
    tasks: Sequence[partial[T]], on_round: Callable[[int], None] | None
) -> Ended[T]:
    extra = {} if on_round is None else {"on_round": on_round}
    for number, task in enumerate(tasks):
        yield number, partial(task, **extra)


def _in_processes(tasks: Sequence[partial[T]], workers: int) -> Ended[T]:
    context = multiprocessing.get_context("spawn")
    workers = min(workers, MAX_POOL_WORKERS)
    with ProcessPoolExecutor(workers, context, initializer=_begin_worker) as pool:
        numbers = {pool.submit(task): number for number, task in enumerate(tasks)}
        try:
            for future in as_completed(list(numbers)):
                # `pop` drops the future, so that its result, which has large models, can be freed.
                yield numbers.pop(future), future.result
        finally:
            pool.shutdown(wait=False, cancel_futures=True)


def _begin_worker() -> None:
    escape_output()  # so that printed data cannot control the terminal
    parent = multiprocessing.parent_process()
    assert parent is not None

    # A worker that waits for its next task would not notice by itself that the parent was killed.
    def wait() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=wait, daemon=True).start()


def _on_ray(tasks: Sequence[partial[T]]) -> Ended[T]:
    """Run the tasks on the Ray cluster that RAY_ADDRESS names, or on a local one."""
    try:
        import ray
    except ImportError:
        raise LearnerError("job", f"--engine ray needs: {install_command('ray')}") from None
    ray.init(
        ignore_reinit_error=True,
        log_to_driver=False,
        include_dashboard=False,
        # Without this hook, a user's `learner.py` could hide our package in Ray's workers.
        runtime_env={"worker_process_setup_hook": "gossipd.launch.prefer_own_packages"},
    )
    compute: Any = ray.remote(_result_or_error)
    numbers = {compute.remote(task): number for number, task in enumerate(tasks)}
    while numbers:
        (reference, *_), _ = ray.wait(list(numbers))
        yield numbers.pop(reference), partial(_return_or_raise, ray.get(reference))


def _result_or_error(task: partial[T]) -> T | LearnerError:
    """Return a task's LearnerError instead of raising it, because Ray would wrap it."""
    try:
        return task()
    except LearnerError as error:
        return error


def _return_or_raise(outcome: T | LearnerError) -> T:
    if isinstance(outcome, LearnerError):
        raise outcome
    return outcome
