"""Builds the OpenRPC document for `rpc.discover`, from the declarations of methods and events.

OpenRPC lacks two things that are needed here. It cannot describe notifications from a server, so
the events are under the extension `x-events`. And it cannot describe the type of an error's data,
so each error's `data` holds the schema of that data.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from daemon.control.errors import DATA_TYPES, MEANINGS, Code
from daemon.control.jsonrpc import Method
from gossipd.api.errors import ErrorData
from gossipd.api.events import EVENTS
from gossipd.api.node import OpenRpcDocument
from gossipd.api.schema import Schemas

# Any method can fail with these errors, so the methods' declarations do not list them.
COMMON_ERRORS = (Code.INVALID_PARAMS, Code.INTERNAL_ERROR, Code.STORE_FAILED)


def document(methods: Mapping[str, Method], *, version: str) -> OpenRpcDocument:
    """Describe the methods, with all errors and events."""
    schemas = Schemas()
    described = [_method(methods[name], schemas) for name in sorted(methods)]
    events = {kind: schemas.of(EVENTS[kind]) for kind in sorted(EVENTS)}
    errors = {
        code.name.lower(): {
            "code": code.value,
            "message": MEANINGS[code],
            "data": schemas.of(DATA_TYPES.get(code, ErrorData)),
        }
        for code in Code
    }
    return {
        "openrpc": "1.3.2",
        "info": {"title": "gossipd control API", "version": version},
        "methods": described,
        "components": {"schemas": dict(sorted(schemas.components.items())), "errors": errors},
        "x-events": events,
    }


def _method(method: Method, schemas: Schemas) -> dict[str, Any]:
    errors = [*method.errors, *COMMON_ERRORS]
    if not method.read_only:
        errors.append(Code.NOT_ALLOWED)
    meanings = method.meanings
    return {
        "name": method.name,
        "summary": method.summary,
        "description": method.text,
        "tags": [{"name": "read-only" if method.read_only else "changes"}],
        "paramStructure": "either",
        "params": [
            _parameter(parameter, meanings.get(name, ""), schemas)
            for name, parameter in method.parameters.items()
        ],
        "result": {"name": "result", "schema": schemas.of(method.result)},
        "errors": [
            {"$ref": f"#/components/errors/{code.name.lower()}"} for code in dict.fromkeys(errors)
        ],
    }


def _parameter(parameter: inspect.Parameter, meaning: str, schemas: Schemas) -> dict[str, Any]:
    required = parameter.default is inspect.Parameter.empty
    schema = schemas.of(parameter.annotation)
    if not required:
        schema["default"] = parameter.default
    return {"name": parameter.name, "description": meaning, "required": required, "schema": schema}
