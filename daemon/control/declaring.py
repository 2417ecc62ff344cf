"""The decorator `@method`, which declares a function as a method of the control API.

Rules kept here:
- a method is an async function in a module of `daemon.api` or of `gossipd_study.api`. The
  decorator's arguments are all the rules for that method, and there is no separate list of methods;
- the daemon fills a method's positional-only parameters (its *subjects*): the `Node`, the
  `LocalJob` that the client means, or both. The client gives the other parameters, and each of
  these is `Annotated` with its meaning;
- a method's result has a type of `gossipd.api`, which explains the keys;
- the first line of a method's docstring is its summary;
- a method raises RpcError (`control.errors`). It need not catch StoreFailed, because
  `control.jsonrpc` reports it to the client;
- no method returns a secret, unless that secret is made for one use.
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

# All methods by name. It is filled while their modules are imported.
DECLARED: dict[str, Method] = {}


def method(
    name: str,
    *,
    read_only: bool = False,
    on_page: bool | tuple[str, ...] = False,
    errors: Sequence[Code] = (),
    audit: Audit | None = None,
    without_daemon: WithoutDaemon | None = None,
) -> Callable[[H], H]:
    """Declare a method with this name.

    - `read_only`: the method changes nothing, so the read-only token and the page may call it.
    - `on_page`: the page may call it although it is not read-only. A tuple names the only
      parameters that the page may give.
    - `errors`: the errors that it can raise, besides `openrpc.COMMON_ERRORS` and `not_allowed`.
    - `audit`: what the audit log records. By default, that is each call of a method that is not
      `read_only`, but none of its parameters.
    - `without_daemon`: what it does on a data directory whose daemon is not running. By default,
      only `read_only` methods work there.
    """
    audit_rule = audit or Audit()
    offline = without_daemon or (WithoutDaemon.READS if read_only else WithoutDaemon.REFUSED)

    def declare(handler: H) -> H:
        assert name not in DECLARED, name
        assert inspect.signature(handler).parameters.keys() >= set(audit_rule.shows), name
        summary = (handler.__doc__ or "").strip().splitlines()[0]
        DECLARED[name] = Method(
            name, summary, handler, read_only, on_page, tuple(errors), audit_rule, offline
        )
        return handler

    return declare


@functools.cache
def subjects_of(handler: Handler) -> tuple[type, ...]:
    """Return the types of a method's subjects, in the order of its parameters."""
    parameters = inspect.signature(handler, eval_str=True).parameters.values()
    return tuple(
        parameter.annotation
        for parameter in parameters
        if parameter.kind is parameter.POSITIONAL_ONLY
    )


def about(declared: Method, subjects: Mapping[type, object]) -> Method:
    """Return the method with its subjects filled in. `subjects` has their values by type."""
    bound = (subjects[kind] for kind in subjects_of(declared.handler))
    handler = functools.partial(declared.handler, *bound)
    return replace(declared, handler=functools.update_wrapper(handler, declared.handler))
