"""Reads the owner's torch Dataset in worker processes, so slow transforms do not delay training.

The owner names a *factory*, a function that returns the Dataset, as `package.module:name`. Each
worker calls the factory to make its own copy. The samples are the same as without workers. The
workers end with the learner.

A sandboxed learner has no semaphores and no named shared memory, because /dev/shm also holds those
of other programs. The pools and queues of `multiprocessing` need both, so this module gives each
worker a *pipe*: a pair of connected sockets. A request is a line of JSON. An answer is a line of
JSON, followed by the raw samples.
"""

from __future__ import annotations

import functools
import json
import logging
import os
import queue
import socket
import threading
from contextlib import suppress
from multiprocessing import get_all_start_methods, get_context, parent_process, util
from typing import IO, Any, cast

import numpy
import torch
from torch import Tensor
from torch.utils.data import DataLoader

from gossipd.inputs.preparation import UNNAMED
from gossipd.messages import Message
from gossipd.system.channels import private_pair
from learner.data.disk.readers import Epoch, FromDataset
from learner.errors import LearnerError
from learner.job import references

log = logging.getLogger(__name__)


class InProcesses:
    """A reader whose `read` waits for one of several processes."""

    thread_safe = True

    def __init__(
        self,
        reference: str,
        options: dict[str, Any],
        number: int,
        *,
        seed: int,
        workers: int,
        shape: tuple[int, ...],
        preparation: int = UNNAMED,
    ) -> None:
        """`reference` names the factory, and `options` are its arguments. `number` is the index of
        the Dataset, if the factory returns several.
        """
        self.shape = shape
        self._reference = reference
        self._arguments = reference, options, number, seed, preparation
        # The pipes of the idle workers. None stands for a worker that is started when it is needed.
        self._idle = queue.LifoQueue[IO[bytes] | None](workers)
        for _ in range(workers):
            self._idle.put(None)

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        pipe = self._idle.get()
        try:
            pipe = pipe or self._start()
            _send(pipe, [chosen.tolist(), epoch])
            answer = _receive(pipe)
            values = bytearray(pipe.read(answer["size"]))
            if len(values) < answer["size"]:
                raise EOFError
        except (EOFError, OSError) as error:
            self._idle.put(None)
            raise LearnerError(
                "data",
                Message(
                    f"{self._reference}: a process that reads the data has ended",
                    "it may lack memory: set fewer `workers`",
                ),
            ) from error
        except BaseException:
            # Drop this worker: its pending answer would be taken for the next one.
            self._idle.put(None)
            raise
        self._idle.put(pipe)
        if "error" in answer:
            raise LearnerError("data", answer["error"])
        return torch.from_numpy(numpy.frombuffer(values, answer["type"]).reshape(answer["shape"]))

    def _start(self) -> IO[bytes]:
        # Spawn a new process, because a fork would inherit the learner's socket to the daemon.
        own_end, child_end = private_pair()
        with own_end, child_end:
            get_context("spawn").Process(target=_serve, args=(child_end, *self._arguments)).start()
            pipe = cast("IO[bytes]", own_end.makefile("rwb"))
        # The worker ends when its pipe closes. That happens when this reader is deleted, or at
        # exit, before Python waits for its children.
        util.Finalize(self, _close, (pipe,), exitpriority=0)
        return pipe


def _send(pipe: IO[bytes], message: Any, values: bytes = b"") -> None:
    pipe.write(json.dumps(message).encode() + b"\n")
    pipe.write(values)
    pipe.flush()


def _receive(pipe: IO[bytes]) -> Any:
    if not (line := pipe.readline()).endswith(b"\n"):
        raise EOFError
    return json.loads(line)


def _close(pipe: IO[bytes]) -> None:
    with suppress(OSError):  # a request to a process that has ended may still be in the buffer
        pipe.close()


def call_factory(reference: str, options: dict[str, Any]) -> Any:
    """Call the owner's data factory and return its result. Raises LearnerError (data)."""
    _adapt_data_loaders()
    factory = references.load(reference, kind="data")
    try:
        return factory(**options)
    except Exception as error:
        raise LearnerError(
            "data", f"{reference}() raised {type(error).__name__}: {error}"
        ) from error


@functools.cache
def _adapt_data_loaders() -> None:
    """If this process cannot create semaphores, patch torch's DataLoader to read without workers.
    The owner's code may use a DataLoader, which would fail otherwise.
    """
    with suppress(OSError):
        # If a lock, which is a semaphore, can be made, no patch is needed. Prefer "fork" for this
        # test, because "spawn" also starts a process that tracks the lock.
        get_context("fork" if "fork" in get_all_start_methods() else "spawn").Lock()
        return
    original_iter = DataLoader.__iter__

    def without_workers(loader: DataLoader[Any]) -> Any:
        if loader.num_workers:
            log.warning("there is no shared memory here, so a DataLoader reads without its workers")
            loader.num_workers = loader.timeout = 0
        return original_iter(loader)

    DataLoader.__iter__ = without_workers  # type: ignore[method-assign]


# In a worker.


def _serve(
    end: socket.socket,
    reference: str,
    options: dict[str, Any],
    number: int,
    seed: int,
    preparation: int,
) -> None:
    """Answer each request with the samples, or with the reason why they cannot be read."""
    threading.Thread(target=_end_with_parent, daemon=True).start()
    torch.set_num_threads(1)
    reader = None
    with suppress(EOFError, ConnectionError), end, cast("IO[bytes]", end.makefile("rwb")) as pipe:
        while True:
            chosen, epoch = _receive(pipe)
            try:
                if reader is None:
                    returned = call_factory(reference, options)
                    dataset = returned[number] if isinstance(returned, (tuple, list)) else returned
                    reader = FromDataset(dataset, reference, seed, preparation)
                x = reader.read(torch.tensor(chosen, dtype=torch.long), epoch).numpy()
            except LearnerError as error:
                _send(pipe, {"size": 0, "error": str(error)})
            except Exception as error:
                _send(pipe, {"size": 0, "error": f"{reference}: {type(error).__name__}: {error}"})
            else:
                _send(pipe, {"size": x.nbytes, "type": x.dtype.str, "shape": x.shape}, x.tobytes())


def _end_with_parent() -> None:
    parent = parent_process()
    assert parent is not None
    parent.join()
    os._exit(0)
