"""Writes the pages of docs/reference from the code, the public surface (`surface`), the client's
overloads (`overloads`) and the protocol's tables (`message_tables`): `make reference`.

With --check, it writes nothing, and says which of them are old and what is missing in the code.
tests/system/test_surface.py does the same for the results of the control API, with real daemons.

The files are committed, so that they can be read without building anything. Tests compare them
with the code.
"""

from __future__ import annotations

import argparse
import dataclasses
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_type_hints

from cli import gossipctl, gossipd
from daemon.api import methods
from daemon.config.settings import Config
from daemon.control.openrpc import document
from daemon.prometheus import FIGURES, JOB_LABEL, OF_JOB
from daemon.version import VERSION
from docs.programs import (
    algorithm_table,
    api_pages,
    example_answers,
    limits,
    message_tables,
    overloads,
    surface,
)
from docs.programs.answers import from_answers
from docs.programs.page_parts import NOTE, code, table
from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.columns import Column
from learner.job.combinations import FEATURES
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.schema import SchemaError, default_of, settable, toml_value

ROOT = Path(__file__).parents[2]
DOCUMENT = document(methods.declared(), version=VERSION)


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
            " settings. [Your data and your model](../no-code/data.md) has an example.",
        )
        + f"\n## [data.columns]\n\n{Column.__doc__}\n\n"
        + f"{_table_of_settings(dataclasses.fields(Column))}\n",
        "algorithms.md": algorithm_table.page(),
        "combinations.md": _combinations(),
        "limits.md": _limits(),
        **api_pages.pages(DOCUMENT, example_answers.stored(DOCUMENT)),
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
        one_of = f". One of: {', '.join([*map(code, choices), *also])}" if choices else ""
        default = code(toml_value(default_of(field)))
        rows.append((code(field.name), default, field.metadata["help"] + one_of))
    return table(("key", "default", "meaning"), rows)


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
        rows.append((code(name), *cells))
    parts = [
        "# What goes together", NOTE,
        "A number is the reason below the table for which a job is refused. `sparse` goes with"
        " what `topk` goes with.",
        table(("algorithm", *FEATURES), rows),
        "\n".join(f"{number}. {reason}" for reason, number in reasons.items()),
    ]  # fmt: skip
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
        if action.help == argparse.SUPPRESS:  # between gossipd's own processes
            continue
        value = action.metavar or (
            "|".join(action.choices) if action.choices else action.dest.upper().replace("_", "-")
        )
        names = [*action.option_strings[-1:]] or [str(action.metavar or value)]
        takes_value = action.option_strings and action.nargs != 0
        words = [*names, str(value)] if takes_value else names
        rows.append((code(" ".join(words)), action.help or ""))
    return table(("argument", "meaning"), rows) if rows else ""


def _metrics() -> str:
    rows = []
    for figure in FIGURES:
        kind = "counter" if figure.is_counter else "gauge"
        labels = [*figure.labels, JOB_LABEL] if figure in OF_JOB else figure.labels
        rows.append((code(figure.full_name), kind, ", ".join(map(code, labels)), figure.text))
    text = (
        "`GET /metrics` of the [control API](../programming/control-api.md), for Prometheus."
        " Figures that are"
        " not known have a name, but no value. The daemon's CPU time, memory and open files have"
        " the usual names (`process_…`)."
    )
    return f"# Metrics\n\n{NOTE}\n\n{text}\n\n{table(('name', 'type', 'label', 'meaning'), rows)}\n"


def _limits() -> str:
    rows = table(("input", "what", "limit"), limits.rows())
    return f"# Limits\n\n{NOTE}\n\n{limits.ABOVE}\n\n{rows}\n\n{limits.BELOW}\n"


def _files() -> dict[Path, str]:
    files = {ROOT / "docs" / "reference" / name: text for name, text in pages().items()}
    files[overloads.FILE] = overloads.source()
    files[message_tables.FILE] = message_tables.page()
    return files


def _check() -> list[str]:
    """List what is old or missing, without a daemon."""
    old = [path.name for path, text in _files().items() if path.read_text() != text]
    problems = [f"make reference: {', '.join(old)}"] if old else []
    released = {line for line in surface.released() if not line.startswith(surface.RESULT)}
    return [*problems, *surface.problems(surface.from_code(), released)]


def _write() -> list[str]:
    """Write all files, and list the released names that are gone."""
    answers: list[tuple[str, Any]] = []
    offered = surface.from_code() | from_answers(answers.append)
    surface.write(offered)
    example_answers.add(DOCUMENT, answers)
    if example_answers.missing(DOCUMENT):
        from docs.programs.further_answers import further_answers  # imported here: it loads PyTorch

        example_answers.add(DOCUMENT, further_answers().items())
    for path, text in _files().items():
        path.write_text(text)
    return list(surface.problems(offered, surface.released()))


def main() -> None:
    """Write or check the pages."""
    parser = argparse.ArgumentParser(prog="docs.programs.generate", description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing")
    problems = _check() if parser.parse_args().check else _write()
    if missing := ", ".join(example_answers.missing(DOCUMENT)):
        problems.append(
            f"no example fits the result of {missing}: see that docs/programs/answers.py or"
            " docs/programs/further_answers.py calls it, then make reference"
        )
    sys.exit("\n".join(problems) or 0)


if __name__ == "__main__":
    main()
