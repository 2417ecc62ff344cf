"""Answers JSON-RPC 2.0 requests, from text to text, without knowing of HTTP or websockets.

`answer` is the entry point, and `Method` describes one method of the API. The library jsonrpcserver
only validates each request and its arguments. docs/reference/architecture.md says why the
dispatching is done here.

Rules kept here:
- every error has a code, a message and `data.kind`, a stable name for programs. No error has a
  traceback;
- a batch is answered in order, one request after the other, and has at most MAX_BATCH requests;
- a request that is nested deeper than MAX_DEPTH is refused before it is processed;
- a number without a fraction, such as 2.0, is an integer, as in JSON Schema;
- a caller with a read-only token reaches only methods that change nothing.
"""

from __future__ import annotations

import inspect
import json
import logging
import math
import types
import typing
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Annotated, Any

from daemon.control.errors import Code, RpcError, store_failed
from daemon.control.libraries import Result, Success, dispatch_to_serializable
from daemon.installation import Upgraded
from daemon.storage.store import StoreFailed

log = logging.getLogger("gossipd.control")

MAX_BATCH = 64
MAX_DEPTH = 32  # the settings of a training job, the deepest argument, are nested four deep

Handler = Callable[..., Awaitable[Any]]


@dataclass(frozen=True, slots=True)
class Audit:
    """What the audit log records about a method's calls (`daemon.control.auditing`)."""

    # The parameters whose values are recorded. The others are left out, because they may contain
    # training data or secrets.
    shows: tuple[str, ...] = ()
    # Whether the call goes on even if its entry cannot be written. That is for methods that stop
    # something or free disk space.
    is_always_possible: bool = False
    # Whether the call goes on while the disk is full, and gets its entry when there is room. That
    # is for exports: the learner's memory may then have the only copy of a model.
    is_possible_on_full_disk: bool = False
    # Whether clients repeat the call while they wait, train or type. Equal calls then share an
    # entry.
    is_repeated: bool = False
    # For a read-only method that can return results of a training: a function that tells whether a
    # reply has such results. Only those replies are recorded.
    has_results: Callable[[Any], object] | None = None


class WithoutDaemon(Enum):
    """What a method does when it is called on a data directory whose daemon is not running
    (`daemon.reader`).
    """

    REFUSED = auto()
    READS = auto()
    EVALUATES = auto()  # it reads, and also loads the data set of its `run`
    EXPORTS = auto()  # it loads that data set only if the checkpoint does not describe the inputs
    WRITES = auto()  # it changes the directory


@dataclass(frozen=True, slots=True)
class Method:
    """One method of the API. The decorator `method` in `daemon.control.declaring` creates it."""

    name: str
    summary: str
    handler: Handler
    read_only: bool
    # Whether the page may call it although it is not read-only. A tuple allows only these
    # parameters.
    on_page: bool | tuple[str, ...] = False
    errors: tuple[Code, ...] = ()  # besides those that any method can raise
    audit: Audit = field(default_factory=Audit)
    without_daemon: WithoutDaemon = WithoutDaemon.REFUSED

    @property
    def text(self) -> str:
        """The whole documentation, in Markdown."""
        return inspect.getdoc(self.handler) or self.summary

    @property
    def parameters(self) -> dict[str, inspect.Parameter]:
        """The parameters that a client may give, with their plain types (without `Annotated`)."""
        parameters = self._annotated_parameters()
        for name, parameter in parameters.items():
            if typing.get_origin(parameter.annotation) is Annotated:
                hint, _meaning = typing.get_args(parameter.annotation)
                parameters[name] = parameter.replace(annotation=hint)
        return parameters

    @property
    def meanings(self) -> dict[str, str]:
        """The description of each parameter, from its `Annotated`, by the parameter's name."""
        return {
            name: typing.get_args(parameter.annotation)[1]
            for name, parameter in self._annotated_parameters().items()
            if typing.get_origin(parameter.annotation) is Annotated
        }

    @property
    def result(self) -> Any:
        """The type of the result."""
        return inspect.signature(self.handler, eval_str=True).return_annotation

    def _annotated_parameters(self) -> dict[str, inspect.Parameter]:
        """Return the handler's parameters that a client may give, still with `Annotated`.

        The daemon itself supplies the others: `connection`, and those before the `/`.
        """
        return {
            name: parameter
            for name, parameter in inspect.signature(self.handler, eval_str=True).parameters.items()
            if name != "connection" and parameter.kind is not parameter.POSITIONAL_ONLY
        }

    @property
    def wants_connection(self) -> bool:
        """Whether the handler needs the caller's connection (`events.subscribe`)."""
        return "connection" in inspect.signature(self.handler).parameters


async def answer(
    body: bytes | str,
    methods: Mapping[str, Method],
    connection: Any = None,
    *,
    read_only: bool = False,
    on_refused: Callable[[], None] = lambda: None,
) -> str:
    """Call the methods that `body` requests, and return the JSON response. It is '' if `body` has
    only notifications.

    `connection` is the caller's websocket, for the handlers that want it. `on_refused` is called
    for each call that a `read_only` caller is not allowed to make.
    """
    try:
        # Python would accept NaN and Infinity, which are not JSON.
        request = json.loads(body, parse_constant=_refuse_constant)
    except ValueError:
        return json.dumps(_error_response(None, RpcError(Code.PARSE_ERROR, "not valid JSON")))
    except RecursionError:
        return json.dumps(_too_deep())
    if _is_too_deep(request):
        return json.dumps(_too_deep())
    caller = _Caller(methods, connection, read_only, on_refused)
    if not isinstance(request, list):
        response = await _answer_one(request, caller)
        return "" if response is None else _to_json(response)
    if not request or len(request) > MAX_BATCH:
        message = f"a batch holds 1 to {MAX_BATCH} requests"
        return json.dumps(_error_response(None, RpcError(Code.INVALID_REQUEST, message)))
    responses = [await _answer_one(item, caller) for item in request]
    answered = [response for response in responses if response is not None]
    return _to_json(answered) if answered else ""


@dataclass(frozen=True, slots=True)
class _Caller:
    """The arguments of `answer` that all requests of a batch share."""

    methods: Mapping[str, Method]
    connection: Any
    read_only: bool
    on_refused: Callable[[], None]


async def _answer_one(item: Any, caller: _Caller) -> dict[str, Any] | None:
    """Call the method of one request, and return the response; None for a notification."""
    request_id = _id_of(item)
    try:
        method, arguments = _resolve_call(item, caller)
        if method.wants_connection:
            arguments["connection"] = caller.connection
        result = await method.handler(**arguments)
        response = {"jsonrpc": "2.0", "result": result, "id": request_id}
    except (RpcError, StoreFailed) as failure:
        error = store_failed(failure) if isinstance(failure, StoreFailed) else failure
        response = _error_response(request_id, error)
        if error.code == Code.NOT_ALLOWED and caller.read_only:
            caller.on_refused()
        if error.code == Code.INVALID_REQUEST:
            # A request without an id is a notification, and gets no response. But an invalid
            # request always gets one, because the client may have meant a call.
            return response
    # The installed gossipd has changed while this daemon runs. The error's text says so.
    except Upgraded as error:
        response = _error_response(request_id, RpcError(Code.INTERNAL_ERROR, str(error)))
    except Exception:
        log.exception("%s failed: a bug of ours", item["method"])
        message = "internal error; the daemon's log has the details"
        response = _error_response(request_id, RpcError(Code.INTERNAL_ERROR, message))
    return response if "id" in item else None


def _resolve_call(item: Any, caller: _Caller) -> tuple[Method, dict[str, Any]]:
    """Return the method that a request calls, and its arguments by name. Raises RpcError."""
    name = item.get("method") if isinstance(item, dict) else None
    method = caller.methods.get(name) if isinstance(name, str) else None
    arguments, error = _bind_arguments(item, method)
    # A list here is a batch inside a batch, which JSON-RPC does not allow.
    if isinstance(item, list) or error.get("code") == Code.INVALID_REQUEST:
        raise RpcError(Code.INVALID_REQUEST, "not a JSON-RPC 2.0 request")
    if method is None:
        message = f"there is no method {item['method'][:80]!r}; rpc.discover lists them"
        raise RpcError(Code.METHOD_NOT_FOUND, message)
    if caller.read_only and not method.read_only:
        message = f"{method.name} needs the admin token; this one only reads"
        raise RpcError(Code.NOT_ALLOWED, message)
    if error:
        wanted = ", ".join(str(p).replace(" = ", "=") for p in method.parameters.values())
        message = f"{method.name}({wanted}): {error['data']}"
        raise RpcError(Code.INVALID_PARAMS, message)
    return method, _checked(method, arguments)


def _bind_arguments(item: Any, method: Method | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """Let jsonrpcserver validate a request. Return the arguments by name, and the error object
    (empty if the request is valid).

    jsonrpcserver does not get the real method, but a stand-in with the same signature that only
    stores its arguments. The request always gets an id, because jsonrpcserver does not report the
    errors of a notification.
    """
    arguments: dict[str, Any] = {}

    def store_arguments(*positional: Any, **named: Any) -> Result:
        arguments.update(signature.bind(*positional, **named).arguments)
        return Success()

    signature = inspect.Signature(list(method.parameters.values()) if method else [])
    store_arguments.__signature__ = signature  # type: ignore[attr-defined]
    request: Any = {"id": None, **item} if isinstance(item, dict) else item
    # The request is parsed already, so the deserializer passes it through.
    response = dispatch_to_serializable(
        request,
        {method.name: store_arguments} if method else {},
        deserializer=lambda parsed: typing.cast("Any", parsed),
    )
    return arguments, response.get("error", {}) if isinstance(response, dict) else {}


def _checked(method: Method, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments in the types of their parameters. Raises RpcError."""
    parameters = method.parameters
    checked = {}
    for name, value in arguments.items():
        hint = parameters[name].annotation
        checked[name] = _with_integers(value, hint)
        if not _fits(checked[name], hint):
            wanted = describe(hint)
            actual = json.dumps(value)[:80]
            message = f"{method.name}: {name} must be {wanted}, not {actual}"
            raise RpcError(Code.INVALID_PARAMS, message)
    return checked


def _with_integers(value: Any, hint: Any) -> Any:
    """Turn floats without a fraction into int wherever `hint` has that type, at any depth."""
    origin = typing.get_origin(hint)
    type_arguments = typing.get_args(hint)
    if hint is int and type(value) is float and value.is_integer():
        return int(value)
    if origin in (types.UnionType, typing.Union):
        for alternative in type_arguments:
            value = _with_integers(value, alternative)
    elif origin is list and type(value) is list:
        return [_with_integers(item, type_arguments[0]) for item in value]
    elif origin is dict and type(value) is dict:
        return {key: _with_integers(item, type_arguments[1]) for key, item in value.items()}
    elif typing.is_typeddict(hint) and type(value) is dict:
        hints = typing.get_type_hints(hint)
        return {key: _with_integers(item, hints.get(key)) for key, item in value.items()}
    return value


def describe(hint: Any) -> str:
    """Return the name of the JSON type for a parameter's annotation."""
    if isinstance(hint, types.UnionType):
        return " or ".join(describe(arg) for arg in typing.get_args(hint))
    origin = _class_of(hint)
    words = {
        str: "string", int: "integer", float: "number", bool: "boolean", dict: "object",
        list: "array", type(None): "null",
    }  # fmt: skip
    return words[origin]


def _class_of(hint: Any) -> Any:
    """Return the class of a type's values, such as `list` for `list[str]`. For a TypedDict that is
    `dict`; the handlers check its content themselves.
    """
    return dict if typing.is_typeddict(hint) else typing.get_origin(hint) or hint


def _fits(value: Any, hint: Any) -> bool:
    """Whether a JSON value has the type `hint`. The content of a dict is not checked.

    Types are compared exactly, because `isinstance` would accept True as an integer.
    """
    if isinstance(hint, types.UnionType):
        return any(_fits(value, arg) for arg in typing.get_args(hint))
    origin = _class_of(hint)
    if origin is float:
        return type(value) in (int, float)
    if origin is list:
        (inner,) = typing.get_args(hint)
        return type(value) is list and all(_fits(item, inner) for item in value)
    return type(value) is origin


def _is_too_deep(value: Any) -> bool:
    """Whether a value is nested deeper than MAX_DEPTH. This uses no recursion."""
    level = [value]
    for _ in range(MAX_DEPTH + 1):
        level = [
            child
            for item in level
            if isinstance(item, (dict, list))
            for child in (item.values() if isinstance(item, dict) else item)
        ]
        if not level:
            return False
    return True


def _too_deep() -> dict[str, Any]:
    message = f"a request can have at most {MAX_DEPTH} levels of nesting"
    return _error_response(None, RpcError(Code.INVALID_REQUEST, message))


def _refuse_constant(word: str) -> None:
    raise ValueError(f"{word} is not JSON")


def _to_json(response: Any) -> str:
    """Serialize a response. JSON has no NaN and no infinity, but a loss may be either, so they
    become null.
    """
    try:
        return json.dumps(response, allow_nan=False)
    except ValueError:
        return json.dumps(_finite(response))


def _finite(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _finite(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_finite(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def _id_of(item: Any) -> Any:
    """Return a request's id, or None if it has no valid one (JSON-RPC specification, section 5)."""
    # `bool` is a subclass of `int`, but true and false are no valid ids.
    request_id = item.get("id") if isinstance(item, dict) else None
    return (
        request_id
        if isinstance(request_id, (str, int, float)) and not isinstance(request_id, bool)
        else None
    )


def _error_response(request_id: Any, error: RpcError) -> dict[str, Any]:
    error_object = {"code": error.code, "message": str(error), "data": error.data}
    return {"jsonrpc": "2.0", "error": error_object, "id": request_id}
