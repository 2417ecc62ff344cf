"""The tables of messages at the end of docs/reference/protocol.md, from the types that the codecs
check."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
from msgspec import inspect

from daemon.job.state.messages import NOTES
from docs.programs.page_parts import NOTE, code, table
from overlay.enrolment.messages import ENROL
from overlay.links.adoption import ADOPT, ADOPT_PATH
from overlay.wire import messages

FILE = Path(__file__).parents[1] / "reference" / "protocol.md"
CODECS = {
    f"On `{messages.ENROL_PATH}`": ENROL,
    f"On `{messages.CONTROL_PATH}`": messages.CONTROL,
    f"On `{messages.DATA_PATH}`": messages.DATA,
    f"On `{messages.RELAY_PATH}`": messages.RELAY,
    f"On `{ADOPT_PATH}`": ADOPT,
    "In a note": NOTES,
}
SCALARS = {
    inspect.BoolType: "bool",
    inspect.BytesType: "bin",
    inspect.FloatType: "float",
    inspect.IntType: "int",
    inspect.NoneType: "nil",
    inspect.StrType: "str",
}


def page() -> str:
    """Return the page with new tables after its NOTE."""
    parts = [
        FILE.read_text().partition(NOTE)[0] + NOTE,
        f"This release speaks the versions {messages.OLDEST_VERSION} to"
        f" {messages.PROTOCOL_VERSION}.",
    ]
    structs: dict[str, str] = {}
    for title, codec in CODECS.items():
        rows = []
        for message in inspect.type_info(codec.kinds).types:
            rows.append((code(message.tag), _fields(message, structs)))
        parts.append(f"### {title}")
        parts.append(f"A message has at most {codec.max_bytes:,} bytes.")
        parts.append(table(("tag", "fields"), rows))
    parts.append("### Structs")
    parts.append(table(("struct", "fields"), sorted(structs.items())))
    return "\n\n".join(parts) + "\n"


def _fields(struct: inspect.StructType, structs: dict[str, str]) -> str:
    """Describe a struct's fields, and add the structs inside it to `structs`."""
    descriptions = []
    for field in struct.fields:
        description = f"`{field.name}` {_type(field.type, structs)}"
        if field.default is not msgspec.NODEFAULT:
            description += f" = {_value(field.default)}"
        since = (getattr(field.type, "extra", None) or {}).get("since", 0)
        if since > messages.OLDEST_VERSION:
            description += f" (since {since})"
        descriptions.append(description)
    return ", ".join(descriptions) or "none"


def _type(kind: inspect.Type, structs: dict[str, str]) -> str:
    match kind:
        case inspect.Metadata():
            return _type(kind.type, structs)
        case inspect.UnionType():
            return " or ".join(_type(choice, structs) for choice in kind.types)
        case inspect.VarTupleType() | inspect.FrozenSetType():
            return f"[{_type(kind.item_type, structs)}, …]"
        case inspect.TupleType():
            return f"[{', '.join(_type(item, structs) for item in kind.item_types)}]"
        case inspect.DictType():
            return f"{{{_type(kind.key_type, structs)}: {_type(kind.value_type, structs)}, …}}"
        case inspect.EnumType() | inspect.LiteralType():
            return "str"
        case inspect.StructType(tag=None):
            structs[kind.cls.__name__] = _fields(kind, structs)
            return kind.cls.__name__
        case inspect.StructType():
            return f"a message `{kind.tag}`"
    return SCALARS[type(kind)]


def _value(default: object) -> str:
    if default is None:
        return "nil"
    if default in ("", b"", ()):
        return "empty"
    return json.dumps(msgspec.to_builtins(default))
