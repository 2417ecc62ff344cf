"""`gossipctl predict`: what an exported model says of new records. It needs no daemon."""

from __future__ import annotations

import argparse
import contextlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import Arguments, Commands, present
from gossipd.client import REFUSED, USAGE, ControlError, Target
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import Message
from gossipd_study.commands.data import add_notation, next_start, own_table
from gossipd_study.commands.prediction_text import SHOWN, answers, remarks

if TYPE_CHECKING:
    from gossipd.api.model_use import RecordAnswer
    from gossipd_study.commands.model_code import Network
    from gossipd_study.model_questions import UsedModel

# The arguments that would have no effect on the record of --value.
ONLY_FOR_FILES = (
    *("records", "output", "keep", "threshold", "event", "network", "code", "trained_by"),
    *("config", "decimal", "dates", "missing", "date_numbers"),
)


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "predict", "let an exported model answer for new records", _predict,
        "gossipctl predict ward.safetensors new.csv",
        "gossipctl predict ward.safetensors --value age=61 --value smoker=yes",
        "gossipctl predict ward.safetensors new.xlsx --keep patient --output answers.csv",
        "gossipctl predict ward.safetensors known.csv --threshold 0.1",
        "gossipctl predict scans.safetensors /data/new-scans", "gossipctl predict ward.safetensors",
    )  # fmt: skip
    command.add_argument("file", type=Path, help="a file of 'gossipctl model export'")
    command.add_argument(
        "records", nargs="?", default="",
        help="a table (text, Excel, SPSS, …), a picture, a folder of pictures, or an .npz file;"
             " without it, see what the model file says of itself",
    )  # fmt: skip
    command.add_argument(
        "--value",
        action="append",
        default=[],
        type=_cell,
        metavar="COLUMN=VALUE",
        help="answer in words for one record with this value, in the model's unit; repeatable",
    )
    command.add_argument("--output", type=Path, metavar="FILE", help="write all answers as CSV")
    command.add_argument(
        "--brief",
        action="store_true",
        help=f"print only the first {SHOWN} answers also with --json, which needs less memory",
    )
    command.add_argument(
        "--keep", action="append", default=[], metavar="COLUMN",
        help="show this column of the table beside the answers; repeatable",
    )  # fmt: skip
    command.add_argument(
        "--threshold",
        type=float,
        metavar="P",
        help="answer with the event, or a label, if its probability is above P (default: 0.5)",
    )
    command.add_argument(
        "--event",
        default="",
        metavar="CLASS",
        help="of two classes, the one that threshold and sensitivity are for (default: the job's)",
    )
    command.add_argument(
        "--site",
        default="",
        metavar="NAME",
        help="the site of the study whose base rate the answers assume (default: a new site; for"
        " survival, the site that exported the model)",
    )
    _add_model_flags(command)
    command.add_argument(
        "--config", type=Path, help="gossipd.toml with your own words for columns and values"
    )
    add_notation(command)


def add_device(command: argparse.ArgumentParser) -> None:
    """Declare the flag that `device_for` reads."""
    command.add_argument(
        "--device",
        default="auto",
        help="such as cpu or cuda (default: as learner.device says, or else a GPU if there is one)",
    )


def _add_model_flags(command: argparse.ArgumentParser) -> None:
    """Declare the flags that say where the model runs, and supply what its file lacks."""
    add_device(command)
    command.add_argument(
        "--network", default="", metavar="CODE",
        help="package.module:function or net.py:function that makes the network, for a model of"
             " own code",
    )  # fmt: skip
    command.add_argument(
        "--code",
        default="",
        metavar="HASH",
        help="approve the code inside the model file, which you have read, without a question",
    )
    command.add_argument(
        "--trained-by",
        default="",
        metavar="JOB",
        help="the job's file, for a model that an early release exported with its weights only",
    )
    command.add_argument(
        "--base",
        default="",
        metavar="FOLDER",
        help="the model's pretrained base; default: found on this machine, or else downloaded from"
        " Hugging Face unless HF_HUB_OFFLINE=1",
    )


def _predict(target: Target, arguments: Arguments) -> None:
    from gossipd_study.commands.model_code import (
        chosen_network,  # imported here: few commands need them
    )
    from learner.schema import SchemaError

    if arguments.value:
        _predict_record(arguments)
        return
    check_output(arguments)
    try:
        own = own_table_for(arguments)
        base = _base_folder(arguments)
        network = chosen_network(arguments, base)
    except SchemaError as error:
        raise ControlError(USAGE, str(error)) from None

    def ask() -> dict[str, Any]:
        answer = _answers(arguments, own, network, base)
        if arguments.records:
            answer["page_notes"] = remarks(answer, answer["page_notes"])
        return answer

    present(ask, answers, arguments, doing="predicting")


def _cell(text: str) -> tuple[str, str]:
    name, equals, cell = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"{text!r} names no column; write it as in age=61")
    return name, cell


def _predict_record(arguments: Arguments) -> None:
    from cli.programs import ask  # imported here: few commands need them
    from gossipd_study.model_questions import PredictRecord

    if any(getattr(arguments, name) for name in ONLY_FOR_FILES):
        raise ControlError(USAGE, "--value takes no file of records, and only --site and --base")
    question = PredictRecord(used_model(arguments), dict(arguments.value))

    def shown(answer: RecordAnswer) -> str:
        return "\n".join([*answer["sentences"], *answer["warnings"], *answer["notes"]])

    present(lambda: ask(question), shown, arguments, doing="predicting")


def used_model(arguments: Arguments) -> UsedModel:
    """Return the model that the arguments name."""
    from gossipd_study.model_questions import UsedModel

    data_dir = str(arguments.data_dir or "")
    return UsedModel(str(arguments.file), arguments.site, arguments.base, data_dir)


def check_output(arguments: Arguments) -> None:
    """Raise ControlError if --output names the model or the records."""
    for source in (arguments.file, arguments.records, arguments.records.rpartition("#")[0]):
        with contextlib.suppress(OSError):  # one of them does not exist
            if arguments.output and source and arguments.output.samefile(source):
                raise ControlError(USAGE, f"--output would replace {source}; name another file")


def own_table_for(arguments: Arguments) -> dict[str, Any]:
    """Return the owner's settings for the table, with the matching for the model's job.

    They come from the flags, and from the file that the daemon reads. Older models get the file
    that their release read, because another one's factors would change their answers. Raises
    SchemaError."""
    from daemon.config.loading import load_config
    from gossipd_study.commands.model_code import facts_in  # imported here: few commands need them

    facts = facts_in(arguments.file)
    job = facts.get("job")
    version = facts.get("preparation")
    name = str(job.get("name", "")) if isinstance(job, dict) else ""
    if isinstance(version, int) and version >= WHOLE:
        config = next_start(arguments).config
    else:
        config = load_config(arguments.config, flags={}, environ=os.environ)
    return own_table(arguments, config.own_table(name))


def device_for(arguments: Arguments) -> str:
    """Return --device, or else the daemon's `learner.device`. Raises ControlError."""
    from learner.schema import SchemaError  # imported here: few commands need it

    if arguments.device != "auto":
        return str(arguments.device)
    try:
        return next_start(arguments).config.learner.device
    except SchemaError as error:
        raise ControlError(USAGE, f"{error}\nCorrect that, or give --device") from None


def _base_folder(arguments: Arguments) -> str:
    """Return the folder with the checked files of the model's base; '' if none is needed.

    They are found here, because the process that answers may be confined, and shows no progress.
    Raises ControlError."""
    from gossipd.bases.pin import BaseError
    from gossipd.exports.finding import Search
    from gossipd_study.commands.model_code import facts_in  # imported here: few commands need them

    facts = facts_in(arguments.file)
    if arguments.base and facts and "base" not in facts:
        raise ControlError(USAGE, f"{arguments.file} has no pretrained base; leave out --base")
    if not arguments.records or "base" not in facts:
        return ""
    try:
        search = Search.of(
            facts["base"],
            arguments.file,
            arguments.base,
            download=True,
            data_dir=arguments.data_dir,
        )
        return str(search.folder("--base FOLDER"))
    except (BaseError, OSError) as error:
        raise ControlError(REFUSED, Message.of(error)) from None


def _answers(
    arguments: Arguments, own: dict[str, Any], network: Network, base: str
) -> dict[str, Any]:
    """What the model says. Raises ControlError."""
    from dataclasses import replace  # imported here: few commands need them

    from cli.programs import ask
    from gossipd_study.commands.answer_file import unnamed_file, write_csv
    from gossipd_study.questions import Predict

    question = Predict(
        file=str(arguments.file),
        records=arguments.records,
        own=own,
        keep=arguments.keep,
        network=network.name,
        code=network.text,
        trained_by=arguments.trained_by,
        threshold=arguments.threshold,
        event=arguments.event,
        base=base,
        site=arguments.site,
        device=device_for(arguments),
        most_rows=None if arguments.json and not arguments.brief else SHOWN,
    )
    if arguments.output is None or not arguments.records:
        return ask(question, reach=network.reach)
    try:
        with unnamed_file(arguments.output) as lines:
            reply = ask(replace(question, descriptor=lines.fileno()), reach=network.reach)
            lines.seek(0)
            write_csv(reply, arguments.output, lines)
    except (OSError, ValueError) as error:
        raise ControlError(USAGE, f"the answers were not written: {error}") from None
    return reply | {"written": str(arguments.output)}
