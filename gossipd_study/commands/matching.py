"""The matching in `gossipd data check`: show the proposal, take corrections, and store it."""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cli.confirmation import Confirmation
from cli.whole_files import written
from daemon.config.matchings import with_matching
from daemon.config.remembered import Start
from gossipd.inputs.columns import matched
from gossipd.inputs.proposal import Match, Proposal
from gossipd.printable import printable
from gossipd.system import shell
from learner.job.own_words import in_prose, word_pairs, words_from
from learner.job.proposal import (
    ALL_KEYS,
    COLUMN_KEYS,
    SEEN,
    Matching,
    changed_columns,
    merged,
    without,
)
from learner.schema import Problem, SchemaError, suggestion

SHOWN_COLUMNS = 60  # beyond these, only those with a proposal
FORMS = "--match COLUMN=YOURS, --match COLUMN:VALUE=YOURS or --factor COLUMN=NUMBER"


def corrected(
    stored: Matching, columns: Mapping[str, Any], matches: Sequence[str], factors: Sequence[str]
) -> Matching:
    """The stored matching with the flags --match and --factor. Raises SchemaError."""
    corrections: Matching = {part: {} for part in COLUMN_KEYS}
    lists = {column["listed_in"] for column in columns.values() if column.get("listed_in")}
    columns = {**{name: {} for name in lists}, **columns}
    for text in matches:
        name, rest = _column_in(text, columns, "--match")
        # The job's value may have an equals sign itself, as >=65 has.
        listed = [code for code in columns[name].get("values", ()) if rest.startswith(f":{code}=")]
        value = max(listed, key=len, default=rest.partition("=")[0][1:])
        if rest.startswith("="):
            corrections["names"][name] = rest[1:]
        elif value and (word := rest[len(value) + 2 :]):
            by_label = {label: code for code, label in columns[name].get("labels", {}).items()}
            value = value if listed else by_label.get(value, value)
            pairs = word_pairs(corrections["values"].get(name, {}))
            corrections["values"][name] = words_from([*pairs, (value, word)])
        else:
            raise _wrong("--match", f"{text!r} lacks a value", f"write {FORMS}")
    for text in factors:
        name, rest = _column_in(text, columns, "--factor")
        try:
            factor = corrections["factors"][name] = float(rest[1:])
        except ValueError:
            factor = 0.0
        if not factor or not math.isfinite(factor):
            raise _wrong("--factor", f"{text!r} needs a number other than 0", "as in weight=0.001")
    # What was accepted for one of the owner's columns does not hold for another.
    moved = {
        n for n, here in corrections["names"].items() if here != stored.get("names", {}).get(n, n)
    }
    kept = without(without(stored, moved), changed_columns(corrections), SEEN)
    return merged(kept, corrections, parts=ALL_KEYS)


def _column_in(text: str, columns: Mapping[str, Any], flag: str) -> tuple[str, str]:
    """The job's column with which a flag's text begins, and the rest."""
    names = [name for name in columns if text.startswith((f"{name}=", f"{name}:"))]
    if not names:
        typed = text.partition("=")[0].partition(":")[0]
        hint = f"write {FORMS}" if typed in columns else suggestion(typed, columns)
        raise _wrong(flag, f"{text!r} must begin with a column of the job and =", hint)
    name = max(names, key=len)
    if text == f"{name}=":
        hint = "if you do not have this column, add it to data.unmeasured in gossipd.toml"
        raise _wrong(flag, f"{text!r} ends too early", hint)
    return name, text[len(name) :]


def _wrong(flag: str, message: str, hint: str) -> SchemaError:
    return SchemaError([Problem("command line", flag, message, hint)])


def with_reading(matching: Matching, flags: Mapping[str, Any]) -> Matching:
    """Add what the flags say of the table's notation and codes; `flags` are as under [data]."""
    missing = dict(matching.get("missing", {}))
    for name, codes in flags.get("missing", {}).items():
        missing[name] = list(dict.fromkeys([*missing.get(name, ()), *codes]))
    notation = {key: flags[key] for key in ("decimal", "dates") if key in flags}
    reading = {"missing": missing, "notation": notation}
    return merged(matching, {**flags, "values": {}}, reading, parts=ALL_KEYS)


def with_recodings(
    matching: Matching, columns: Sequence[str], recodings: Sequence[tuple[str, str, str]]
) -> Matching:
    """Add the flags --recode to the words that a matching has. Raises SchemaError.

    `columns` has the job's names, and the table's other headings, such as a column of units."""
    names = {heading: name for name, heading in matching.get("names", {}).items()}
    values = dict(matching.get("values", {}))
    for typed, cell, meaning in recodings:
        name = names.get(typed) or matched([typed], dict.fromkeys(columns)).get(typed)
        if name is None:
            raise _wrong("--recode", f"the job has no column {typed!r}", suggestion(typed, columns))
        values[name] = words_from([*word_pairs(values.get(name, {})), (meaning, cell)])
    return merged(matching, {"values": values}, parts=ALL_KEYS)


def how_to_confirm(matching: Matching, name: str, confirmation: Confirmation) -> str:
    """Say how the owner confirms a column that an earlier release has matched."""
    flags = []
    if name in matching.get("names", ()):
        flags += ["--match", f"{name}={matching['names'][name]}"]
    for value, word in word_pairs(matching.get("values", {}).get(name, {})):
        flags += ["--match", f"{name}:{value}={word}"]
    if name in matching.get("factors", ()):
        flags += ["--factor", f"{name}={matching['factors'][name]}"]
    return (
        f"warning: {name}: its stored matching may be a guess. If it is right, confirm it with"
        f" {shell.join(flags)} --accept {confirmation.flag}; else correct it, or delete it in your"
        " configuration"
    )


def side_by_side(proposal: Proposal) -> Iterator[str]:
    """Yield each of the job's columns above the owner's. The lines are not escaped."""
    shown = [
        match for at, match in enumerate(proposal.matches) if at < SHOWN_COLUMNS or _changes(match)
    ]
    width = min(30, max(len(text) for match in shown for text in (match.column, match.heading)))
    for pair in shown:
        yield f"job    {pair.column:{width}}  {pair.meaning}"
        yield f" yours {pair.heading or '?':{width}}  {pair.own_meaning}".rstrip()
        if changes := _changes(pair):
            yield f"       proposed: {', '.join(changes)}"
    if more := len(proposal.matches) - len(shown):
        yield f"and {more} more columns"
    if proposal.spare and not all(match.heading for match in proposal.matches):
        spare = list(proposal.spare[:SHOWN_COLUMNS])
        if len(proposal.spare) > SHOWN_COLUMNS:
            spare.append("…")
        yield f"your other columns: {', '.join(spare)}"


def warnings(proposal: Proposal) -> list[str]:
    """List the doubts, which only the owner can judge. The lines are not escaped."""
    lines = []
    for match in proposal.matches:
        for doubt in (*match.doubts, *match.spelling_doubts):
            lines.append(f"warning: {match.column}: {doubt}")
    more = len(lines) - SHOWN_COLUMNS
    if more > 0:
        lines[SHOWN_COLUMNS:] = [f"and {more} more warnings"]
    return lines


def _changes(match: Match) -> list[str]:
    changes = []
    if match.is_renamed:
        changes.append("this column")
    changes += in_prose(match.values)
    return changes + ([] if match.factor is None else [f"multiply by {match.factor:g}"])


def accept(
    arguments: argparse.Namespace,
    start: Start,
    job: str,
    matching: Matching,
    confirmation: Confirmation,
) -> bool:
    """Store the matching if the owner agrees, and say so. Raises SchemaError."""
    file = Path(start.config.file)
    if not arguments.accept and not _agrees(f"write this matching into {file}?"):
        how = f"add --accept {confirmation.flag} to write this matching into {file}"
        print(printable(f"not in force yet: {how}"))
        return False
    if start.memory.file and not file.exists():  # a new one would replace the remembered limits
        hint = "put it back, or name another with --config"
        raise SchemaError([Problem(str(file), "", "the daemon's configuration is gone", hint)])
    try:
        text = with_matching(file, job, matching)
        file.parent.mkdir(parents=True, exist_ok=True)
        with written(file) as output:
            output.write(text.encode())
    except (OSError, UnicodeError) as error:
        hint = "name another file with --config, here and at gossipd start"
        raise SchemaError([Problem(str(file), "", f"cannot be written: {error}", hint)]) from None
    confirmation.note_confirmed()
    flags = []
    if arguments.config:
        flags += ["--config", str(file)]
    if arguments.data_dir:
        flags += ["--data-dir", arguments.data_dir]
    command = shell.join(["gossipd", "start", *flags])
    print(printable(f"wrote the matching for the job {job} into {file}"))
    print(printable(f"{command} reads it; restart a daemon that is running"))
    return True


def _agrees(question: str) -> bool:
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    try:
        return input(f"{printable(question)} [y/N] ").strip().lower() in ("y", "yes")
    except EOFError:
        return False
