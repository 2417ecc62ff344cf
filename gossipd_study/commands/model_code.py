"""Which code makes the network of a model file in `gossipctl predict`, and with which rights.

Rules kept here:
- code that is inside the model file runs after the owner has approved this very text, and confined
  as in training. The text is passed on, so a file that changes meanwhile changes nothing;
- a file that the owner names with --network needs no approval. If it is a copy of the code inside
  the model file, it is confined too; otherwise it is the owner's own program.
"""

from __future__ import annotations

import json
import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.approval import YES
from cli.control.command import Arguments
from cli.printable import printable_lines
from daemon.advice.consent import code_to_read
from daemon.config.loading import load_config
from gossipd.client import REFUSED, USAGE, ControlError
from gossipd.inputs.limits import MAX_MODEL_HEADER_BYTES
from learner.job.brought_code import check_code, code_hash, is_brought
from learner.job.data_sources import file_and_selector
from learner.metadata.checkpoint_metadata import read_metadata
from learner.sandbox.confinement import Reach, code_refusal, not_prevented, readable_places

if TYPE_CHECKING:
    from gossipd.api.approval import BroughtCode

FACTS = "gossipd.inputs"  # as in gossipd.inputs.model_file, which loads torch
MIN_HASH = 16  # digits
RISK = "This code is inside the model file, and would run on your machine with these records."
QUESTION = "Run this code? [y/N] "


@dataclass(frozen=True, slots=True)
class Network:
    """The code that makes a model's neural network."""

    name: str = ""  # of the function; '' for a built-in network
    text: str = ""  # of the function's file, unless that is imported
    reach: Reach | None = None  # to which the code is confined


def chosen_network(arguments: Arguments, base: str = "") -> Network:
    """Return the code that may run for these arguments, and ask the owner if needed.

    `base` is the folder of the model's base. Raises ControlError, SchemaError."""
    if not arguments.records:
        return Network()
    name, inside = _code_inside(arguments.file)
    wanted = arguments.network or (name if inside else "")
    if not is_brought(wanted):
        return Network(wanted)
    file = Path(wanted.partition(":")[0])
    if arguments.network and file.is_file():
        try:
            text = file.read_text(encoding="utf-8-sig")
        except (OSError, UnicodeDecodeError) as error:
            raise ControlError(USAGE, f"{file} cannot be read: {error}") from None
        is_copy = bool(inside) and text.split() == inside.split()
        return Network(wanted, text, _reach(arguments, base) if is_copy else None)
    if wanted != name or not inside:
        raise ControlError(REFUSED, f"there is no {file} here; gossipctl job code > {file}")
    if problems := check_code(name, inside, "", str(arguments.file)):
        raise ControlError(REFUSED, f"the code in this file is not run: {problems[0]}")
    reach = _reach(arguments, base)
    _approve(str(file), inside, reach, arguments)
    return Network(name, inside, reach)


def facts_in(file: Path) -> dict[str, Any]:
    """Return what a file says of its model, unchecked; {} if it cannot be read.

    The process that loads the model says what is wrong with a file."""
    try:
        facts = json.loads(read_metadata(file, MAX_MODEL_HEADER_BYTES)[FACTS])
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return {}
    return facts if isinstance(facts, dict) else {}


def _code_inside(file: Path) -> tuple[str, str]:
    """The name of a file's model and the code that its job brought, '' for what it lacks."""
    facts = facts_in(file)
    try:
        name = facts["model"]["name"]
        code = facts["job"]["model"]["code"]
    except (LookupError, TypeError):
        return "", ""
    is_code = isinstance(name, str) and isinstance(code, str) and is_brought(name)
    return (name, code) if is_code else ("", "")


def _reach(arguments: Arguments, base: str) -> Reach:
    """Allow reading the model, its base, the records, and what the owner lets all code read.

    Raises ControlError, SchemaError."""
    flags = {"node.data_dir": arguments.data_dir} if arguments.data_dir else {}
    config = load_config(arguments.config, flags=flags, environ=os.environ)
    if refusal := code_refusal(config.learner.code, config.file):
        raise ControlError(REFUSED, refusal.prefixed("the model file contains code, and "))
    records = Path(file_and_selector(arguments.records)[0])
    named = [arguments.file, records, *map(Path, filter(None, (base, *config.learner.code_reads)))]
    read = tuple(str(path.expanduser().absolute()) for path in named)
    return Reach(read=read, secrets=config.secrets, variables=config.learner.code_variables)


def _approve(file: str, text: str, reach: Reach, arguments: Arguments) -> None:
    """Raises ControlError unless the owner approves the text."""
    digest = code_hash(text)
    if len(arguments.code) >= MIN_HASH and digest.startswith(arguments.code):
        return
    brought: BroughtCode = {
        "file": file,
        "text": text,
        "hash": digest,
        "before": None,
        "reads": readable_places(reach),
        "not_prevented": list(not_prevented()),
    }
    # Standard output is for the answers, and may be a file.
    print(printable_lines(code_to_read(brought, RISK)), file=sys.stderr)
    how = f"to approve it, add: --code {digest[:MIN_HASH]}"
    if arguments.code:
        raise ControlError(REFUSED, f"the file has other code than --code names; {how}")
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise ControlError(USAGE, f"the model's network is made by this code; {how}")
    print(f"\n{QUESTION}", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in YES:
        raise ControlError(REFUSED, "not approved; the code has not run")
