"""Turns the types of `gossipd.api` into JSON Schema (draft 7, which OpenRPC uses).

An object's schema allows further keys, so that a client accepts the answers of later releases.
"""

from __future__ import annotations

import inspect
import types
import typing
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, NotRequired, Required

Schema = dict[str, Any]

REFERENCE = "#/components/schemas/"
SCALARS = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}


class Schemas:
    """Makes schemas. That of a TypedDict is a reference to an entry of `components`."""

    def __init__(self) -> None:
        self.components: dict[str, Schema] = {}
        self._classes: dict[str, type] = {}

    def of(self, hint: Any) -> Schema:
        """Return the schema of a type. Raises TypeError if it breaks a rule of this package."""
        origin = typing.get_origin(hint)
        arguments = typing.get_args(hint)
        if hint is Any:
            return {}
        if origin is Annotated:
            schema = self.of(arguments[0])
            if "$ref" in schema:  # draft 7 ignores what stands beside a reference
                schema = {"allOf": [schema]}
            return schema | {"description": arguments[-1]}
        if origin in (Required, NotRequired):
            return self.of(arguments[0])
        if origin in (types.UnionType, typing.Union):
            return {"anyOf": [self.of(argument) for argument in arguments]}
        if origin is Literal:
            return {"type": SCALARS[type(arguments[0])], "enum": list(arguments)}
        if origin in (list, Sequence):
            return {"type": "array", "items": self.of(arguments[0])}
        if origin is tuple:
            items = [self.of(argument) for argument in arguments]
            return {"type": "array", "items": items, "minItems": len(items), "maxItems": len(items)}
        if origin in (dict, Mapping):
            return {"type": "object", "additionalProperties": self.of(arguments[1])}
        if typing.is_typeddict(hint):
            self._add(hint)
            return {"$ref": REFERENCE + hint.__name__}
        if hint in SCALARS:
            return {"type": SCALARS[hint]}
        raise TypeError(f"JSON has no type for {hint!r}")

    def _add(self, declared: Any) -> None:
        name = declared.__name__
        if name in self._classes:
            if self._classes[name] is not declared:
                raise TypeError(f"two types are called {name}; rename one")
            return
        self._classes[name] = declared
        hints = typing.get_type_hints(declared, include_extras=True)
        properties = {key: self.of(hint) for key, hint in hints.items()}
        for key, schema in properties.items():
            if "description" not in schema:
                raise TypeError(f"{name}.{key} has no meaning; add it with Annotated")
        self.components[name] = {
            "title": name,
            "description": inspect.cleandoc(declared.__doc__ or ""),
            "type": "object",
            "properties": properties,
            "required": [key for key in hints if key in declared.__required_keys__],
        }
