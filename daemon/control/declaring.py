"""Defines `@method`, which declares a function as a method of the control API.

Rules kept here:
- a method is an async function with `@method` in a module of `daemon.api` or of the study's
  `api`. The decorator has all rules for it, and nothing else lists it;
- its positional-only parameters say what it is about: the `Node`, the `LocalJob` that the client
  means, or both. The others are the client's, each `Annotated` with its meaning;
- its result has a type of `gossipd.api`, which explains the keys;
- its docstring's first line is its summary;
- errors are RpcErrors with the kinds of `control.errors`; the codes keep their meaning;
- a method lets StoreFailed pass: `control.jsonrpc` tells the client;
- no method returns a secret, except those that are made for one use.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from daemon.control.errors import Code
from daemon.control.jsonrpc import Audit, Handler, Method, WithoutDaemon

__all__ = ["DECLARED", "Audit", "WithoutDaemon", "about", "method", "subjects_of"]

H = TypeVar("H", bound=Handler)

DECLARED: dict[str, Method] = {}  # by name, once their modules are imported


def method(
    name: str,
    *,
    read_only: bool = False,
    on_page: bool | tuple[str, ...] = False,
    errors: Sequence[Code] = (),
    audit: Audit | None = None,
    without_daemon: WithoutDaemon | None = None,
) -> Callable[[H], H]:
    """Declare a method. The read-only token may call those that are `read_only`. The page may
    also call those that are `on_page`; a tuple names the only parameters that it may give.

    `errors` are those that it can raise, besides `openrpc.COMMON_ERRORS` and `not_allowed`.

    By default, the audit log gets each call of a method that is not `read_only`, but none of its
    parameters. And by default, only those that are `read_only` work without a daemon."""
    rule = audit or Audit()
    offline = without_daemon or (WithoutDaemon.READS if read_only else WithoutDaemon.REFUSED)

    def declare(handler: H) -> H:
        assert name not in DECLARED, name
        assert inspect.signature(handler).parameters.keys() >= set(rule.shows), name
        summary = (handler.__doc__ or "").strip().splitlines()[0]
        DECLARED[name] = Method(
            name, summary, handler, read_only, on_page, tuple(errors), rule, offline
        )
        return handler

    return declare


@functools.cache
def subjects_of(handler: Handler) -> tuple[type, ...]:
    """Return the types of a method's positional-only parameters: `Node`, `LocalJob`, or both."""
    parameters = inspect.signature(handler, eval_str=True).parameters.values()
    return tuple(
        parameter.annotation
        for parameter in parameters
        if parameter.kind is parameter.POSITIONAL_ONLY
    )


def about(declared: Method, subjects: Mapping[type, object]) -> Method:
    """Bind a method's positional-only parameters, so that it needs only the client's arguments.
    `subjects` has their values by type."""
    bound = (subjects[kind] for kind in subjects_of(declared.handler))
    handler = functools.partial(declared.handler, *bound)
    return replace(declared, handler=functools.update_wrapper(handler, declared.handler))
