"""Parse a TOML or JSON table into a frozen dataclass, strictly, and report every mistake at once.

Such a table is a dictionary, and a *section* is a nested table. A dataclass declares its fields
with `setting`, `section` and `found`, and `parse` builds it from a table. `as_table` and
`commented_toml` go the other way.

Rules kept here:
- the dataclass is the schema: types, defaults, choices and bounds are read from its fields;
- no I/O.
"""

from __future__ import annotations

import dataclasses
import difflib
import functools
import json
import math
import re
import textwrap
import types
import typing
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar, get_args, get_origin

T = TypeVar("T")
MAX_PROBLEMS = 100  # the most that are reported; a wrong file may have a million


@dataclass(frozen=True, slots=True)
class Problem:
    """One mistake in a configuration or job: where it is, what is wrong, what would be right."""

    source: str
    key: str
    message: str
    hint: str = ""

    def __str__(self) -> str:
        where = f"{self.source}: {self.key}" if self.key else self.source
        return f"{where}: {self.message}" + (f" ({self.hint})" if self.hint else "")


class SchemaError(ValueError):
    """A table does not match its schema."""

    def __init__(self, problems: list[Problem]) -> None:
        if len(problems) > MAX_PROBLEMS:
            more = Problem(problems[0].source, "", "has more mistakes; correct these first")
            problems = [*problems[:MAX_PROBLEMS], more]
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = problems


@dataclass(frozen=True, slots=True)
class Declared:
    """One setting's place and default. `setting` explains the last three fields."""

    section: str  # '' for a key at the top level
    key: str
    default: Any
    since: int
    values_since: Mapping[Any, int]
    continues: bool

    @property
    def name(self) -> str:
        """The dotted key."""
        return f"{self.section}.{self.key}".removeprefix(".")

    def value_in(self, settings: Any) -> Any:
        """Its value in a dataclass with all sections."""
        return getattr(getattr(settings, self.section) if self.section else settings, self.key)


def setting(
    default: Any,
    help: str,
    *,
    choices: Collection[str] = (),
    also: tuple[str, Callable[[str], bool]] | None = None,
    minimum: float | None = None,
    maximum: float | None = None,
    since: int = 0,
    values_since: Mapping[Any, int] | None = None,
    continues: bool = False,
) -> Any:
    """Declare a setting as a dataclass field.

    - `help` is shown by `gossipd init` and in the docs.
    - `choices` limits a string, or each string of a list.
    - `also` allows strings beside `choices`. It is a pair: their description for users, and a
      function that tests a string.
    - `minimum` and `maximum` bound a number, both inclusive.

    The remaining arguments are for the settings of a job:
    - `since` is the protocol version that added the setting; 0 for one of the first release. A
      job's text leaves any other out while it has its default, so the job keeps its digest. It
      also shows whether the last release can read a job that uses the setting.
    - `values_since` has the versions of single values that the last release does not know.
    - `continues`: if a new job differs from the previous job only in such settings, it continues
      that job's training.
    """
    metadata = {
        "help": help, "choices": choices, "also": also, "minimum": minimum, "maximum": maximum,
        "since": since, "values_since": values_since or {}, "continues": continues,
    }  # fmt: skip
    if isinstance(default, dict):
        return dataclasses.field(default_factory=lambda: dict(default), metadata=metadata)
    return dataclasses.field(default=default, metadata=metadata)


def found(default: T) -> T:
    """Declare a field that the program fills in, and no table can set. Equality ignores it."""
    return dataclasses.field(default=default, compare=False, metadata={"is_found": True})


def section(cls: type[T]) -> T:
    """A field that is a nested table; by default every key in it has its default."""
    return dataclasses.field(default_factory=cls)


def parse(
    cls: type[T],
    table: dict[str, Any],
    *,
    source: str,
    check: Callable[[T, str], list[Problem]] | None = None,
) -> T:
    """Build `cls` from `table`.

    `check(value, source)` finds mistakes that involve several fields. It also runs when fields were
    wrong; those of a wrong type then have their defaults. Raises SchemaError, whose problems name
    the file as `source`.
    """
    problems: list[Problem] = []
    value = _parse_table(cls, table, source, "", problems)
    if check is not None:
        problems += check(value, source)
    if problems:
        raise SchemaError(problems)
    return value


def as_table(value: Any) -> dict[str, Any]:
    """The table (dicts, lists, numbers, strings) from which `parse` makes `value` again."""
    table = dataclasses.asdict(value)
    items = ((field.name, table[field.name]) for field in settable(type(value)))
    return {key: list(item) if isinstance(item, tuple) else item for key, item in items}


@functools.cache
def declared(cls: type[Any], section: str = "") -> tuple[Declared, ...]:
    """All settings of a dataclass and of its sections."""
    settings: list[Declared] = []
    for field in settable(cls):
        if _is_section(cls, field):
            settings += declared(_hints(cls)[field.name], field.name)
        else:
            history = (field.metadata[key] for key in ("since", "values_since", "continues"))
            settings.append(Declared(section, field.name, default_of(field), *history))
    return tuple(settings)


def table_without(settings: Any, is_left_out: Callable[[Declared, Any], bool]) -> dict[str, Any]:
    """Like `as_table`, without the settings for which `is_left_out(setting, value)` is true.
    Sections that become empty are left out too.
    """
    table = as_table(settings)
    cls = settings.__class__
    for entry in declared(cls):
        if is_left_out(entry, entry.value_in(settings)):
            part = table[entry.section] if entry.section else table
            del part[entry.key]
            if not part:
                del table[entry.section]
    return table


def suggestion(word: str, known: typing.Iterable[str]) -> str:
    """'did you mean …?' with the most similar known word, else the list of all known words."""
    names = sorted(known)
    near = difflib.get_close_matches(word, names, n=1, cutoff=0.6)
    return f"did you mean {near[0]!r}?" if near else f"known: {', '.join(names)}"


def commented_toml(cls: type[Any], *, heading: str) -> str:
    """Return a TOML text with each key of `cls`, its help and its default, all as comments."""
    lines = [f"# {line}" for line in heading.splitlines()]
    plain = [f for f in settable(cls) if not _is_section(cls, f)]
    for field in plain:
        lines += ["", *_commented_key(field)]
    for field in dataclasses.fields(cls):
        if _is_section(cls, field):
            inner = _hints(cls)[field.name]
            lines += ["", f"[{field.name}]"]
            for key in dataclasses.fields(inner):
                lines += [*_commented_key(key)]
    return "\n".join(lines) + "\n"


def _commented_key(field: dataclasses.Field[Any]) -> list[str]:
    notes = [field.metadata.get("help", "")]
    if field.metadata.get("choices"):
        form = [field.metadata["also"][0]] if field.metadata["also"] else []
        notes.append("one of: " + ", ".join([*field.metadata["choices"], *form]))
    lines = [line for note in notes for line in textwrap.wrap(note, 96)]
    return [*(f"# {line}" for line in lines), f"# {field.name} = {toml_value(default_of(field))}"]


def toml_value(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        # Basic strings of TOML equal those of JSON, except for the delete character.
        return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(toml_value(item) for item in value) + "]"
    if isinstance(value, dict):
        pairs = (f"{_key(key)} = {toml_value(item)}" for key, item in value.items())
        return "{" + ", ".join(pairs) + "}"
    return str(value)


def _key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else toml_value(name)


def settable(cls: type[Any]) -> list[dataclasses.Field[Any]]:
    """The fields that a table can set."""
    return [f for f in dataclasses.fields(cls) if not f.metadata.get("is_found")]


def default_of(field: dataclasses.Field[Any]) -> Any:
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory()
    return field.default


_cached_hints = functools.cache(typing.get_type_hints)


def _hints(cls: type[Any]) -> dict[str, Any]:
    return _cached_hints(cls)  # type: ignore[arg-type]  # mypy misses that classes are hashable


def _is_section(cls: type[Any], field: dataclasses.Field[Any]) -> bool:
    return dataclasses.is_dataclass(_hints(cls)[field.name])


def _parse_table(
    cls: type[T], table: dict[str, Any], source: str, prefix: str, problems: list[Problem]
) -> T:
    """Build `cls` from `table`, and append its mistakes to `problems`. `prefix` is '' at the top
    level, and otherwise the section's name with a dot.
    """
    fields = {field.name: field for field in settable(cls)}
    hints = _hints(cls)
    values: dict[str, Any] = {}
    for key, raw in table.items():
        if len(problems) > MAX_PROBLEMS:
            break
        name = f"{prefix}{key}"
        if key not in fields:
            problems.append(Problem(source, name, "unknown key", suggestion(key[:100], fields)))
        elif dataclasses.is_dataclass(hints[key]):
            if isinstance(raw, dict):
                inner = typing.cast("type[Any]", hints[key])
                values[key] = _parse_table(inner, raw, source, f"{name}.", problems)
            else:
                problems.append(Problem(source, name, "must be a table", f"write [{name}]"))
        else:
            earlier_problem_count = len(problems)
            value = _convert(hints[key], raw, source, name, problems)
            if len(problems) == earlier_problem_count:
                _check_bounds(fields[key], value, source, name, problems)
                values[key] = value
    # A required field that is absent or of a wrong type gets None, so that the dataclass can still
    # be built and further mistakes can be found.
    required_names = [
        f.name
        for f in fields.values()
        if f.default is dataclasses.MISSING and f.default_factory is dataclasses.MISSING
    ]
    for name in required_names:
        if name not in table:
            problems.append(Problem(source, f"{prefix}{name}", "is required"))
        values.setdefault(name, None)
    return cls(**values)


def _convert(hint: Any, raw: Any, source: str, name: str, problems: list[Problem]) -> Any:
    """Convert `raw` to the type `hint`. If that fails, append to `problems`; the result is then
    meaningless. An integer is accepted for a float, but a float never for an integer.
    """
    origin = get_origin(hint)
    # The only unions are optional types, `X | None`.
    if origin in (typing.Union, types.UnionType):
        if raw is None and type(None) in get_args(hint):
            return None
        (inner,) = [arg for arg in get_args(hint) if arg is not type(None)]
        return _convert(inner, raw, source, name, problems)
    if origin is tuple:
        if not isinstance(raw, (list, tuple)):
            problems.append(Problem(source, name, f"must be a list, not {raw!r:.200}"))
            return ()
        inner = get_args(hint)[0]
        return tuple(
            _convert(inner, item, source, f"{name}[{i}]", problems)
            for i, item in enumerate(raw)
            if len(problems) <= MAX_PROBLEMS
        )
    if origin is dict:
        hint = dict  # the types of its keys and values are not checked
    if hint is float and isinstance(raw, int) and not isinstance(raw, bool):
        # float() raises an error for an integer beyond the range of floats, so use infinity.
        return float(raw) if raw.bit_length() < 1024 else math.inf if raw > 0 else -math.inf
    if type(raw) is not hint:
        words = {bool: "true or false", int: "a whole number", float: "a number", str: "a string"}
        wanted = words.get(hint, "a table")
        problems.append(Problem(source, name, f"must be {wanted}, not {raw!r:.200}"))
    return raw


def _check_bounds(
    field: dataclasses.Field[Any], value: Any, source: str, name: str, problems: list[Problem]
) -> None:
    choices = field.metadata.get("choices") or ()
    minimum = field.metadata.get("minimum")
    maximum = field.metadata.get("maximum")
    form, is_possible = field.metadata.get("also") or ("", lambda value: False)
    for item in value if isinstance(value, tuple) else (value,):
        if len(problems) > MAX_PROBLEMS:
            break
        if choices and item not in choices and not is_possible(str(item)):
            hint = suggestion(str(item)[:100], choices) + (f" or write {form}" if form else "")
            problems.append(Problem(source, name, f"{item!r:.200} is not possible", hint))
    if value is None or not isinstance(value, (int, float)):
        return
    if isinstance(value, float) and math.isnan(value):
        problems.append(Problem(source, name, "must be a number, not nan"))
    elif minimum is not None and value < minimum:
        problems.append(Problem(source, name, f"must be at least {minimum}, not {value}"))
    elif maximum is not None and value > maximum:
        problems.append(Problem(source, name, f"must be at most {maximum}, not {value}"))


def flat(table: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """The settings of nested tables by dotted key."""
    settings: dict[str, Any] = {}
    for key, value in table.items():
        name = prefix + key
        settings |= flat(value, f"{name}.") if isinstance(value, dict) else {name: value}
    return settings
