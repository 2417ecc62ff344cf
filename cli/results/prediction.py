"""What an exported model says of new records: gossipctl predict. It needs no daemon."""

from __future__ import annotations

import contextlib
import functools
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import Arguments, Commands, present
from cli.peer.data import add_notation, next_start, own_table
from cli.tables import number, pairs, percent, table
from gossipd.client import REFUSED, USAGE, ControlError, Target
from gossipd.inputs.columns import UNSEEN
from gossipd.inputs.preparation import WHOLE
from gossipd.inputs.value_labels import class_labels, with_label
from gossipd.tasks import Task, task_named
from gossipd.tasks.metrics import shown, title_of

if TYPE_CHECKING:
    from cli.results.model_code import Network

SHOWN = 50  # records; a file has them all
SEEN_BEFORE = "if the model was trained on some of these records, it does worse on new ones"


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "predict", "let an exported model answer for new records", _predict,
        "gossipctl predict ward.safetensors new.csv",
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
    command.add_argument("--output", type=Path, metavar="FILE", help="write all answers as CSV")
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
    command.add_argument(
        "--device", default="auto", help="such as cpu or cuda (default: a GPU if there is one)"
    )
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
    command.add_argument(
        "--config", type=Path, help="gossipd.toml with your own words for columns and values"
    )
    add_notation(command)


def _predict(target: Target, arguments: Arguments) -> None:
    from cli.results.model_code import chosen_network  # imported here: few commands need them
    from learner.schema import SchemaError

    for given in (arguments.file, arguments.records):
        with contextlib.suppress(OSError):  # one of them does not exist
            if arguments.output and given and arguments.output.samefile(given):
                raise ControlError(USAGE, f"--output would replace {given}; name another file")
    try:
        own, base = _own_table(arguments), _base_folder(arguments)
        network = chosen_network(arguments, base)
    except SchemaError as error:
        raise ControlError(USAGE, str(error)) from None
    ask = functools.partial(_answers, arguments, own, network, base)
    present(ask, answers, arguments, doing="predicting")


def _own_table(arguments: Arguments) -> dict[str, Any]:
    """What the owner says of the table, in the flags and in the file that the daemon reads, with
    the matching for the model's job. Older models get the file that their release read, because
    another one's factors would change their answers. Raises SchemaError."""
    from cli.results.model_code import facts_in  # imported here: few commands need them
    from daemon.config.loading import load_config

    facts = facts_in(arguments.file)
    job, version = facts.get("job"), facts.get("preparation")
    name = str(job.get("name", "")) if isinstance(job, dict) else ""
    if isinstance(version, int) and version >= WHOLE:
        config = next_start(arguments).config
    else:
        config = load_config(arguments.config, flags={}, environ=os.environ)
    return own_table(arguments, config.own_table(name))


def _base_folder(arguments: Arguments) -> str:
    """The checked files of the model's base, '' if none is needed. They are found here, because the
    process that answers may be confined, and shows no progress. Raises ControlError."""
    from cli.results.model_code import facts_in  # imported here: few commands need them
    from gossipd.bases.pin import BaseError
    from gossipd.exports.finding import Search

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
        raise ControlError(REFUSED, str(error)) from None


def _answers(
    arguments: Arguments, own: dict[str, Any], network: Network, base: str
) -> dict[str, Any]:
    """What the model says. Raises ControlError."""
    from dataclasses import replace  # imported here: few commands need them

    from cli.programs import ask
    from cli.results.answer_file import unnamed_file, write_csv
    from learner.questions import Predict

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
        device=arguments.device,
        most_rows=None if arguments.json else SHOWN,
    )
    if arguments.output is None or not arguments.records:
        return ask(question, reach=network.reach)
    try:
        with unnamed_file(arguments.output) as lines:
            found = ask(replace(question, descriptor=lines.fileno()), reach=network.reach)
            lines.seek(0)
            write_csv(found, arguments.output, lines)
    except (OSError, ValueError) as error:
        raise ControlError(USAGE, f"the answers were not written: {error}") from None
    return found | {"written": str(arguments.output)}


def _has_labels(row: dict[str, Any]) -> bool:
    """Whether a threshold has said which of several labels apply."""
    return isinstance(row["answer"], list)


def answers(found: dict[str, Any]) -> str:
    """`gossipctl predict`."""
    if "facts" in found:
        return about(found["facts"])
    rows, task = found["rows"], task_named(found["target"])
    first, count = rows[0], found.get("count", len(rows))
    has_right = bool(found.get("first_right")) or any(row["right"] for row in rows)
    head = ["RECORD", *(name.upper() for name in first["kept"])]
    event, labels = found.get("event", ""), found.get("labels", {})
    if task.has_classes:
        head += ["ANSWER", f"RISK OF {with_label(event, labels)}" if event else "PROBABILITY"]
    else:
        units = found["units"]
        head += [f"{name} ({units[name]})" if units.get(name) else name for name in first["values"]]
    if _has_labels(first):
        head.append("LABELS")
    if has_right:
        head.append("OBSERVED")
    lines = [_line(row, task, event, labels, has_right=has_right) for row in rows[:SHOWN]]
    text = table(head, lines)
    if count > SHOWN:
        text += f"\n… and {count - SHOWN} more"
        text += "" if "written" in found else "; --output FILE writes them all"
    good = [_figure(figure, found["units"]) for figure in found["figures"]]
    said = [*task.meaning([*first["values"]]), *found["notes"], *_cut_off(found), *good]
    said += [SEEN_BEFORE] if good or found.get("metrics") else []
    if "written" in found:
        said.append(f"written to {found['written']}: {count} answers")
    return "\n\n".join(filter(None, [text, _metrics(found), "\n".join(said)]))


def _event(found: dict[str, Any]) -> str:
    return with_label(found["event"], found.get("labels", {}))


def _cut_off(found: dict[str, Any]) -> list[str]:
    """What a threshold has done."""
    if (threshold := found.get("threshold")) is None:
        return []
    what = f"the answer is {_event(found)}" if found["event"] else "a label applies"
    return [f"{what} if its probability is above {100 * threshold:g} %"]


def _metrics(found: dict[str, Any]) -> str:
    """The task's metrics beside those of the best constant answer for these records."""
    units = {found["units"].get(name, "") for name in found["rows"][0]["values"]}
    unit = units.pop() if len(units) == 1 else ""
    rows = [
        (
            title_of(name, _event(found)),
            *(shown(name, both[of], unit) for of in ("model", "constant")),
        )
        for name, both in found.get("metrics", {}).items()
    ]
    return table(("FIGURE", "MODEL", "CONSTANT ANSWER"), rows) if rows else ""


def _line(
    row: dict[str, Any], task: Task, event: str, labels: dict[str, str], *, has_right: bool
) -> list[Any]:
    cells = [row["record"], *row["kept"].values()]
    values, right = row["values"], row["right"]
    if task.has_classes:
        cells += [with_label(row["answer"], labels), percent(values[event or row["answer"]])]
        right = right and with_label(right, labels)
    else:
        cells += (
            percent(v) if task.is_probability(name) else number(v) for name, v in values.items()
        )
    cells += [", ".join(row["answer"])] if _has_labels(row) else []
    if has_right and isinstance(right, dict):
        right = task.truth_text(right) or ", ".join(str(number(value)) for value in right.values())
    return [*cells, right] if has_right else cells


def _figure(figure: dict[str, Any], units: dict[str, str]) -> str:
    """How good the answers are."""
    name, records = figure["name"], figure["records"]
    of = f"{name}: " if name else ""
    if "accuracy" in figure:
        return f"{of}{percent(figure['accuracy'])} of {records} answers are right"
    unit = f" {units[name]}" if units.get(name) else ""
    return f"{of}{number(figure['error'])}{unit} from the right number on average ({records})"


def about(facts: dict[str, Any]) -> str:
    """What a model file says of itself."""
    columns = facts.get("columns") or {}
    predicted = sorted(name for name, column in columns.items() if column.get("predict"))
    read = facts.get("inputs") or sorted(
        name for name, column in columns.items()
        if not column.get("predict") and column.get("kind") not in UNSEEN
    )  # fmt: skip
    job, figures = facts.get("job") or {}, facts.get("figures") or {}
    accuracy, loss = figures.get("accuracy"), figures.get("loss")
    event, unit = (
        facts.get("event", ""),
        columns[predicted[0]].get("unit", "") if len(predicted) == 1 else "",
    )
    others = [
        (title_of(name, event), shown(name, value, unit))
        for name, value in figures.items()
        if name not in ("accuracy", "loss", "records") and isinstance(value, float)
    ]
    lines = [
        ("model", facts["model"]["name"]),
        *_about_base(facts),
        ("job", job.get("name")),
        ("run", facts.get("run")),
        ("round", facts.get("round")),
        ("accuracy", percent(accuracy)),
        ("loss", number(loss)),
        *others,
        ("on held-out", figures.get("records")),
        ("of the site", facts.get("figures_at") if figures else None),
        ("intercepts for", ", ".join(map(str, facts.get("site_intercepts", ())))),
        ("predicts", ", ".join([*predicted, *facts.get("predicts", ())])),
        (
            "classes",
            ", ".join(with_label(one, class_labels(columns)) for one in facts.get("classes", ())),
        ),
        ("from columns", ", ".join(read)),
        ("input", " × ".join(map(str, facts.get("shape", ())))),
        ("made by", ", ".join(f"{k} {v}" for k, v in (facts.get("versions") or {}).items())),
    ]
    return pairs(lines)


def _about_base(facts: dict[str, Any]) -> list[tuple[str, str]]:
    from gossipd.bases.pin import Base  # imported here: few commands need it

    if "base" not in facts:
        return []
    base, is_frozen = Base.read(facts["base"]), facts["model"].get("trained") == "head"
    return [("base", f"{base}, {'frozen' if is_frozen else 'fine-tuned'}, from {base.origin}")]
