"""Writes the pages of docs/reference from the code, and the public surface (`surface`):
`make reference`.

With --check, it writes nothing, and says which of them are old and what is missing in the code.
tests/system/test_surface.py does the same for the results of the control API, with real daemons.

The files are committed, so that they can be read without building anything. Tests compare them
with the code.
"""

from __future__ import annotations

import argparse
import dataclasses
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, get_type_hints

from daemon.control.errors import MEANINGS, Code

ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT))

import limits
import surface
from answers import from_answers

from cli import gossipctl, gossipd
from daemon.api import methods
from daemon.api.prometheus import FIGURES, JOB_LABEL, OF_JOB
from daemon.config.settings import Config
from daemon.control.jsonrpc import describe
from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.columns import Column
from learner.job.combinations import FEATURES
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.schema import SchemaError, default_of, settable, toml_value

NOTE = "<!-- Written by `make reference` from the code; change it there. -->"


def pages() -> dict[str, str]:
    """The text of each page by its file name."""
    return {
        "configuration.md": _settings(
            Config,
            "Configuration",
            "The settings of one peer: `gossipd.toml`. `gossipd init` writes a file with all of"
            " them. A setting `key` in `[section]` can also be given as the environment variable"
            " `GOSSIPD_SECTION_KEY`; most have a flag of `gossipd start`. A flag wins over a"
            " variable, and a variable over the file.",
        ),
        "job.md": _settings(
            Job,
            "Job",
            "What a network trains, and how: `job.toml`. `gossipd init` writes a file with all"
            " settings. [Your data and your model](../data.md) has an example.",
        )
        + f"\n## [data.columns]\n\n{Column.__doc__}\n\n"
        + f"{_table_of_settings(dataclasses.fields(Column))}\n",
        "combinations.md": _combinations(),
        "limits.md": _limits(),
        "api.md": _api(),
        "command-line.md": _command_line(),
        "metrics.md": _metrics(),
    }


def _settings(schema: type[Any], title: str, text: str) -> str:
    parts = [f"# {title}", NOTE, text]
    fields, hints = settable(schema), get_type_hints(schema)
    top = [field for field in fields if "help" in field.metadata]
    if top:
        parts.append(_table_of_settings(top))
    for field in fields:
        if field not in top:
            section = hints[field.name]
            about = (section.__doc__ or "").strip()
            parts += [f"## [{field.name}]", about, _table_of_settings(dataclasses.fields(section))]
    return "\n\n".join(parts) + "\n"


def _table_of_settings(fields: Any) -> str:
    rows = []
    for field in fields:
        choices = field.metadata["choices"]
        also = [field.metadata["also"][0]] if field.metadata["also"] else []
        one_of = f". One of: {', '.join([*map(_code, choices), *also])}" if choices else ""
        default = _code(toml_value(default_of(field)))
        rows.append((_code(field.name), default, field.metadata["help"] + one_of))
    return _table(("key", "default", "meaning"), rows)


def _combinations() -> str:
    """Which algorithm goes with which kind of messages, rule and mode: by trying each job."""
    reasons: dict[str, int] = {}
    rows = []
    for name in ALGORITHMS:
        mode = {} if TRAITS[name].sync else {"training": {"mode": "async"}}
        cells = []
        for settings in FEATURES.values():
            try:
                algorithm = {"name": name, **settings.get("algorithm", {})}
                job_from_table({**mode, **settings, "algorithm": algorithm}, source="")
                cells.append("yes")
            except SchemaError as error:
                words = list(dict.fromkeys(p.message.replace(name, "it") for p in error.problems))
                notes = [str(reasons.setdefault(word, len(reasons) + 1)) for word in words]
                cells.append(", ".join(notes))
        rows.append((_code(name), *cells))
    parts = [
        "# What goes together", NOTE,
        "A number is the reason below the table for which a job is refused. `sparse` goes with"
        " what `topk` goes with. Peers that speak"
        " protocol version 12 know fewer combinations; a job that they would refuse is not"
        " submitted.",
        _table(("algorithm", *FEATURES), rows),
        "\n".join(f"{number}. {reason}" for reason, number in reasons.items()),
    ]  # fmt: skip
    return "\n\n".join(parts) + "\n"


def _api() -> str:
    parts = [
        "# Methods of the control API", NOTE,
        "[The control API](../control-api.md) says how to reach it, and which events"
        " there are. `gossipctl rpc METHOD` calls a method. Those marked *read-only* can be called"
        " with the read-only token.",
    ]  # fmt: skip
    for name, method in methods.declared().items():
        parts.append(f"## {name}" + (" *(read-only)*" if method.read_only else ""))
        parts.append(method.text)
        rows = [
            (_code(key), describe(p.annotation), "" if p.default is p.empty else _code(p.default))
            for key, p in method.parameters.items()
        ]
        if rows:
            parts.append(_table(("parameter", "type", "default"), rows))
    errors = [
        (str(code.value), _code(code.name.lower()), MEANINGS.get(code, "as in JSON-RPC 2.0"))
        for code in Code
    ]
    parts += ["## Errors", "Every error has a `code`, a `message` and a `data.kind`."]
    parts.append(_table(("code", "kind", "meaning"), errors))
    return "\n\n".join(parts) + "\n"


def _command_line() -> str:
    parts = ["# Command line", NOTE]
    for parser in (gossipd.parser(), gossipctl.parser()):
        parts += [f"## {parser.prog}", parser.description or "", _options(parser)]
        parts.append(parser.epilog or "")
        for command in _commands(parser):
            parts += [f"### {command.prog}", command.description or "", _options(command)]
            if command.epilog:
                examples = "\n".join(line.strip() for line in command.epilog.splitlines()[1:])
                parts.append(f"```\n{examples}\n```")
    return "\n\n".join(part for part in parts if part) + "\n"


def _commands(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield command
                yield from _commands(command)


def _options(parser: argparse.ArgumentParser) -> str:
    rows = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction | argparse._HelpAction):
            continue
        value = action.metavar or (
            "|".join(action.choices) if action.choices else action.dest.upper().replace("_", "-")
        )
        names = [*action.option_strings[-1:]] or [str(action.metavar or value)]
        takes_value = action.option_strings and action.nargs != 0
        words = [*names, str(value)] if takes_value else names
        rows.append((_code(" ".join(words)), action.help or ""))
    return _table(("argument", "meaning"), rows) if rows else ""


def _metrics() -> str:
    rows = []
    for figure in FIGURES:
        kind = "counter" if figure.is_counter else "gauge"
        labels = [*figure.labels, JOB_LABEL] if figure in OF_JOB else figure.labels
        rows.append((_code(figure.full_name), kind, ", ".join(map(_code, labels)), figure.text))
    text = (
        "`GET /metrics` of the [control API](../control-api.md), for Prometheus. Figures that are"
        " not known have a name, but no value. The daemon's CPU time, memory and open files have"
        " the usual names (`process_…`)."
    )
    return (
        f"# Metrics\n\n{NOTE}\n\n{text}\n\n{_table(('name', 'type', 'label', 'meaning'), rows)}\n"
    )


def _limits() -> str:
    rows = _table(("input", "what", "limit"), limits.rows())
    return f"# Limits\n\n{NOTE}\n\n{limits.ABOVE}\n\n{rows}\n\n{limits.BELOW}\n"


def _code(value: Any) -> str:
    return f"`{value}`" if str(value) else '`""`'


def _table(head: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    lines = [head, ("---",) * len(head), *rows]
    return "\n".join(f"| {' | '.join(map(_cell, line))} |" for line in lines)


def _cell(text: str) -> str:
    return re.sub(r"\s+", " ", text).replace("|", "\\|")


def main() -> None:
    """Write or check the pages."""
    found = {ROOT / "docs" / "reference" / name: text for name, text in pages().items()}
    file = surface.released()
    results = {line for line in file if line.startswith(surface.RESULT)}
    offered = surface.from_code()
    if "--check" in sys.argv:
        old = [path.name for path, text in found.items() if path.read_text() != text]
        wrong = [f"make reference: {', '.join(old)}"] if old else []
        sys.exit("\n".join([*wrong, *surface.problems(offered, file - results)]) or 0)
    for path, text in found.items():
        path.write_text(text)
    offered |= from_answers()
    surface.write(offered)
    sys.exit("\n".join(surface.problems(offered, surface.released())) or 0)


if __name__ == "__main__":
    main()
