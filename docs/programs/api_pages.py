"""The reference of the control API's methods, events and types, from its OpenRPC document."""

from __future__ import annotations

import json
from typing import Any

from daemon.control.openrpc import COMMON_ERRORS
from docs.programs.page_parts import NOTE, code, table
from gossipd.api.node import OpenRpcDocument
from gossipd.api.schema import Schema

WIDTH = 100  # characters in a line of an example
COMMON = [error.name.lower() for error in COMMON_ERRORS]


def pages(document: OpenRpcDocument, examples: dict[str, Any]) -> dict[str, str]:
    """Return the text of each page by its file name. `examples` are by method."""
    parts = {
        "api.md": _methods(document, examples) + _errors(document),
        "events.md": _events(document),
        "types.md": _types(document),
    }
    return {name: "\n\n".join(filter(None, texts)) + "\n" for name, texts in parts.items()}


def _methods(document: OpenRpcDocument, examples: dict[str, Any]) -> list[str]:
    parts = [
        "# Methods of the control API",
        NOTE,
        "[The control API](../programming/control-api.md) says how to reach it. `gossipctl rpc"
        " METHOD` calls a"
        " method. Those marked *read-only* can be called with the read-only token.",
        "Follow a result's type for the meanings of its keys. The examples are answers of real"
        " daemons, with long lists and texts shortened and secrets removed.",
    ]
    for method in document["methods"]:
        name = method["name"]
        is_read_only = {"name": "read-only"} in method["tags"]
        parts.append(f"## {name} *(read-only)*" if is_read_only else f"## {name}")
        parts.append(method["description"])
        if rows := [_parameter(parameter) for parameter in method["params"]]:
            parts.append(table(("parameter", "type", "default", "meaning"), rows))
        errors = [_name(error) for error in method["errors"]]
        if own := [code(kind) for kind in errors if kind not in (*COMMON, "not_allowed")]:
            parts.append(f"[Errors](#errors): {', '.join(own)}.")
        parts.append(f"Result: {_type(method['result']['schema'])}.")
        if name in examples:
            parts.append(f"```json\n{_as_json(examples[name])}\n```")
    return parts


def _parameter(parameter: dict[str, Any]) -> tuple[str, ...]:
    schema = parameter["schema"]
    default = "" if parameter["required"] else code(json.dumps(schema["default"]))
    return code(parameter["name"]), _type(schema), default, parameter["description"]


def _errors(document: OpenRpcDocument) -> list[str]:
    rows = [
        (str(error["code"]), code(kind), error["message"], _type(error["data"]))
        for kind, error in document["components"]["errors"].items()
    ]
    return [
        "## Errors",
        "Every error has a `code`, a `message` and a `data.kind`. Any method can end with"
        f" {', '.join(map(code, COMMON))}, and one that is not read-only with `not_allowed`.",
        table(("code", "kind", "meaning", "data"), rows),
    ]


def _events(document: OpenRpcDocument) -> list[str]:
    parts = [
        "# Events",
        NOTE,
        "Each [event](types.md#event) has a `kind`, and these keys in its `data`."
        " [The control API](../programming/control-api.md#events) says how to receive them.",
    ]
    for kind, schema in document["x-events"].items():
        data = document["components"]["schemas"][_name(schema)]
        parts += [f"## {kind}", schema.get("description", data["description"]), _keys(data)]
    return parts


def _types(document: OpenRpcDocument) -> list[str]:
    parts = [
        "# Types of the control API",
        NOTE,
        "The objects in the results, parameters and errors of the [methods](api.md). An *optional*"
        " key can be missing. Later releases add keys. A number that is not finite is null.",
    ]
    # A type that is only the data of an event stands on the page of events.
    references = json.dumps([document["methods"], document["components"]])
    for name, schema in document["components"]["schemas"].items():
        if f'/{name}"' in references:
            parts += [f"## {name}", schema["description"], _keys(schema)]
    return parts


def _keys(schema: Schema) -> str:
    rows = []
    for key, value in schema["properties"].items():
        kind = _type(value) if key in schema["required"] else f"{_type(value)}, *optional*"
        rows.append((code(key), kind, value["description"]))
    return table(("key", "type", "meaning"), rows) if rows else ""


def _name(reference: Schema) -> str:
    (inner,) = reference.get("allOf", [reference])
    return inner["$ref"].rpartition("/")[2]


def _type(schema: Schema) -> str:
    """Word a type, with links to the objects in it."""
    if "$ref" in schema or "allOf" in schema:
        return f"[{_name(schema)}](types.md#{_name(schema).lower()})"
    if "anyOf" in schema:
        return " or ".join(map(_type, schema["anyOf"]))
    if "enum" in schema:
        return " or ".join(map(code, schema["enum"]))
    inner = schema.get("items") or schema.get("additionalProperties")
    if not inner:
        return schema.get("type", "any")
    if isinstance(inner, list):
        return f"array ({', '.join(map(_type, inner))})"
    values = f"({_type(inner)})" if "anyOf" in inner else _type(inner)
    return f"array of {values}" if schema["type"] == "array" else f"map to {values}"


def _as_json(value: Any, indent: str = "") -> str:
    """Write JSON with as many members in a line as fit."""
    text = json.dumps(value, ensure_ascii=False)
    if len(indent + text) <= WIDTH or not isinstance(value, dict | list):
        return text
    deeper = indent + "  "
    if isinstance(value, dict):
        members = [f"{_as_json(key)}: {_as_json(item, deeper)}" for key, item in value.items()]
    else:
        members = [_as_json(item, deeper) for item in value]
    lines: list[str] = []
    for member in members:
        if lines and len(f"{lines[-1]}, {member}") < WIDTH:
            lines[-1] += f", {member}"
        else:
            lines.append(deeper + member)
    return "\n".join([text[0], ",\n".join(lines), indent + text[-1]])
