"""What all steps share: one runs at a time, and its errors name an input of the page.

Rules kept here:
- a step ends also if its page is closed or reloaded, but it does not keep the daemon from stopping;
- a client names data only by the id of an upload, and gives no setting that names a file or code.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any, TypeVar, get_type_hints

import msgspec
import trio

from daemon.control.errors import Code, RpcError
from daemon.job.processes.programs import ask
from daemon.node import Node
from gossipd.fingerprints import changed_meanwhile, differs
from gossipd.messages import Message
from gossipd_study.application import steps_of
from gossipd_study.page.steps.uploads import NoUpload, page_text
from learner.programs import ProgramFailed
from learner.protocol.libraries import NO_TORCH, lacks_torch
from learner.questions import Answer, Question
from learner.schema import SchemaError
from overlay.transport.websocket import open_unwrapping_nursery

Dataclass = TypeVar("Dataclass", bound=Any)

RENEWAL_S = 60.0  # for the next node; the last one saves its model first
INTERRUPTED = "gossipd is stopping or starting again. Reload the page in a moment."


def wrong(field: str, message: str) -> RpcError:
    """The error for an input of the page."""
    return RpcError(Code.INVALID_PARAMS, message, field=field)


def check_shown(shown: str, current: str, what: str) -> None:
    """Raise RpcError if the page confirms something else than there is now."""
    if differs(shown, current):
        raise wrong("", page_text(changed_meanwhile(what)))


def changed(original: Dataclass, changes: Mapping[str, Any] | None, field: str = "") -> Dataclass:
    """Copy a dataclass with a client's values. Raises RpcError for the `field`, or else the key."""
    types = get_type_hints(type(original))
    values = {}
    for key, value in (changes or {}).items():
        if key not in types:
            raise wrong(field or key, f"{key!r:.60} is not one of: {', '.join(types)}")
        try:
            values[key] = msgspec.convert(value, types[key])
        except msgspec.ValidationError as error:
            raise wrong(field or key, f"{key}: {error}") from None
    return replace(original, **values)


@contextmanager
def errors_at(field: str) -> Iterator[None]:
    """Raises the block's errors in the page's words; for this `field`, unless they tell another."""
    try:
        yield
    except NoUpload as error:
        raise wrong("upload", str(error)) from None
    except (ProgramFailed, SchemaError) as error:
        message = Message.of(error)
        raise wrong(message.field or field, page_text(message)) from None
    except RpcError as error:
        text = page_text(Message.of(error))
        data = {"field": field, **error.data}
        data.pop("page", None)  # the text is the page's already
        raise RpcError(error.code, text, **data) from None
    except OSError as error:
        text = f"This step cannot be stored: {error.strerror or error}. Check the disk."
        raise RpcError(Code.STORE_FAILED, text) from None


@asynccontextmanager
async def working(node: Node, doing: str, field: str = "") -> AsyncIterator[None]:
    """Run a step after those before it. Raises RpcError, as `errors_at`."""

    async def end_with_node(scope: trio.CancelScope) -> None:
        await node.stopped()
        scope.deadline = trio.current_time() + (RENEWAL_S if node.wants_restart else 0)

    steps = steps_of(node)
    with errors_at(field), trio.CancelScope(shield=True) as scope:
        async with steps.lock, open_unwrapping_nursery() as nursery:
            if node.stopping:
                raise wrong("", INTERRUPTED)
            nursery.start_soon(end_with_node, scope)
            steps.busy = doing
            try:
                yield
            finally:
                steps.busy = ""
            nursery.cancel_scope.cancel()
    if scope.cancelled_caught:
        raise wrong("", INTERRUPTED)


async def look(question: Question[Answer]) -> Answer:
    """Ask a child process about data. Raises RpcError, ProgramFailed, OSError."""
    if lacks_torch():
        raise wrong("upload", page_text(NO_TORCH))
    return await ask(question)


async def renewed(node: Node) -> Node:
    """Restart the node, and return the next one, whose parts all have the current configuration."""
    if not node.stopping:
        node.restart()
    return await node.successor()
