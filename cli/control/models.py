"""Models: model evaluate, export, import, list and delete."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import (
    Arguments,
    Commands,
    chosen_run,
    plain,
    present,
    shows,
    takes_run,
)
from cli.control.model_folder import export_folder, is_folder
from cli.subjects import study_function
from cli.tables import moment, size, table
from cli.transfers import export_model, import_model, write_errors
from cli.without_daemon import also_without_daemon
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call
from gossipd.inputs.limits import MAX_MODEL_HEADER_BYTES
from gossipd.tasks import metrics
from learner.metadata.checkpoint_metadata import PREFIX_BYTES, read_metadata
from learner.metadata.model_figures import BEST, EXPORTED, LAST, about_export

if TYPE_CHECKING:
    from gossipd.api.models import DeletedRuns, ModelEvaluation, RunList

AS_FOLDER = (
    "this is a file with the script's own names. For from_pretrained, export a folder: end its name"
    " with /"
)


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    group = commands.group("model", "export, import and evaluate models; delete checkpoints")
    evaluate = group.add(
        "evaluate", "evaluate the current model, or an earlier run's, on held-out data", _evaluate,
        "gossipctl model evaluate", "gossipctl model evaluate 3-0123456789abcdef",
    )  # fmt: skip
    takes_run(evaluate)
    export = group.add(
        "export", "write the current model, or an earlier run's, to a safetensors file", _export,
        "gossipctl model export model.safetensors", "gossipctl model export my-adapter/",
        "gossipctl model export earlier.safetensors 3-0123456789abcdef",
    )  # fmt: skip
    export.add_argument(
        "file",
        help="the file to write. A folder that exists, or a name that ends with /, gets a script's"
        " model of transformers or PEFT as from_pretrained loads it",
    )
    takes_run(export)
    export.add_argument(
        "--overwrite",
        action="store_true",
        help="replace a file that is no model, or files that the folder has",
    )
    which = export.add_mutually_exclusive_group()
    which.add_argument(
        "--best", action="store_true",
        help="not the last model, but the best one, if this peer has enough records to choose",
    )  # fmt: skip
    for flag, name, text in (
        ("--home", "at home", "the last model, trained a little more on this peer's data"),
        ("--alone", "alone", "a model trained on this peer's data alone"),
    ):
        which.add_argument(
            flag, action="store_const", const=name, dest="own", help=f"{text}, as in 'compare'"
        )
    import_ = group.add(
        "import", "continue from the model of a file or of an earlier run", _import,
        "gossipctl model import model.safetensors",
    )  # fmt: skip
    import_.add_argument(
        "file", metavar="FILE|RUN",
        help="a safetensors file, or a run from 'model list'",
    )  # fmt: skip
    group.add(
        "list", "list the runs with checkpoints at this peer",
        also_without_daemon(shows("model.list", runs)), "gossipctl model list",
    )  # fmt: skip
    delete = group.add(
        "delete", "permanently delete the checkpoints of runs",
        shows("model.delete", deleted, "runs"), "gossipctl model delete 3-0123456789abcdef",
    )  # fmt: skip
    delete.add_argument("runs", nargs="+", metavar="RUN", help="a run from 'model list'")


def _evaluate(target: Target, arguments: Arguments) -> None:
    shows("model.evaluate", evaluated, doing="evaluating")(_patient(target, arguments), arguments)


def evaluated(answer: ModelEvaluation) -> str:
    """Show the single values, and a table of the metrics beside those of the constant answer."""
    lines = plain({key: value for key, value in answer.items() if not isinstance(value, dict)})
    last: Mapping[str, Any] = answer.get("last") or {}  # older daemons lack it
    figures = {**last.get("figures", {}), **answer.get("figures", {})}
    if not figures:
        return lines
    columns = {"MODEL": figures}
    if last.get("constant"):
        columns["CONSTANT ANSWER"] = last["constant"]

    def cell(name: str, value: float | None) -> str | None:
        return None if value is None else metrics.shown(name, value, last.get("unit", ""))

    rows = []
    for name in figures:
        cells = [cell(name, column.get(name)) for column in columns.values()]
        rows.append([metrics.title_of(name, last.get("event", "")), *cells])
    return f"{lines}\n\n{table(['METRIC', *columns], rows)}"


def _export(target: Target, arguments: Arguments) -> None:
    # The models of --home and --alone are trained beside a daemon.
    (_write if arguments.own else also_without_daemon(_write))(target, arguments)


def _write(target: Target, arguments: Arguments) -> None:
    wanted = ({"best": True} if arguments.best else {}) | chosen_run(arguments)
    patient, file = _patient(target, arguments), Path(arguments.file)
    if arguments.own and chosen_run(arguments):
        raise ControlError(REFUSED, "--home and --alone are for the current run; leave out RUN")
    if arguments.own and is_folder(arguments.file):
        raise ControlError(REFUSED, "--home and --alone write a file, not a folder; name one")
    if not arguments.overwrite:
        _check_replaceable(file)

    def ask() -> Any:
        if is_folder(arguments.file):  # another process puts it together
            slow = patient._replace(timeout_s=arguments.timeout or MAX_TIMEOUT_S)
            return export_folder(slow, file, overwrite=arguments.overwrite, **wanted)
        written = export_model(patient, file, **wanted)
        reason = _why_not_chosen(target) if arguments.best and not chosen_run(arguments) else ""
        which = BEST if arguments.best else LAST
        return written | about_export(file, wanted=which, not_chosen=reason)

    if arguments.own:
        export_own = study_function("own_models:export_own")
        present(lambda: export_own(target, file, arguments.own), plain, arguments, doing="training")
    else:
        present(ask, plain, arguments, doing="exporting")
    if not arguments.json and _is_meant_for_a_library(file):
        print(f"gossipctl: {AS_FOLDER}", file=sys.stderr)
    if not chosen_run(arguments):
        say_if_unfinished(target, arguments)


def _check_replaceable(file: Path) -> None:
    """Raises ControlError for a file with other content than a model, such as the owner's table.
    An export that was cut off counts as a model."""
    with write_errors(file):
        if not file.is_file():
            return
        with file.open("rb") as opened:
            head = opened.read(PREFIX_BYTES + 1)
    # Safetensors begins with the length of its header, which is a JSON object.
    size = int.from_bytes(head[:PREFIX_BYTES], "little")
    if head and not (head[PREFIX_BYTES:] == b"{" and size <= MAX_MODEL_HEADER_BYTES):
        message = (
            f"nothing was written: {file} exists and is no model file; choose another name, such as"
            " model.safetensors, or add --overwrite"
        )
        raise ControlError(REFUSED, message, {"kind": "bad_path"})


def _is_meant_for_a_library(file: Path) -> bool:
    """Whether a script's model was written to a file with the name of a folder, or of PEFT's."""
    if file.is_file() and (not file.suffix or file.name == "adapter_model.safetensors"):
        with suppress(OSError, ValueError, KeyError, TypeError):
            return bool(json.loads(read_metadata(file)[EXPORTED])["model"]["name"] == "script")
    return False


def _why_not_chosen(target: Target) -> str:
    with suppress(ControlError):  # the file is written
        return str(call(target, "train.status").get("not_chosen", ""))
    return ""


def say_if_unfinished(target: Target, arguments: Arguments) -> None:
    """Tell a person that the model of an answer is not the final one."""
    if arguments.json:
        return
    with suppress(ControlError):  # the answer itself is complete
        train = call(target, "train.status")
        if train["rounds"] and not train["state"].startswith("finished"):
            print(
                f"gossipctl: training is not finished (round {train['round']} of"
                f" {train['rounds']}); for the final model, do this again when it is",
                file=sys.stderr,
            )


def _patient(target: Target, arguments: Arguments) -> Target:
    """An earlier run's model is loaded first, which may take minutes on a busy machine."""
    is_bounded = arguments.timeout is not None or not chosen_run(arguments)
    return target if is_bounded else target._replace(timeout_s=MAX_TIMEOUT_S)


def _import(target: Target, arguments: Arguments) -> None:
    file = Path(arguments.file)
    is_run = re.fullmatch(r"[0-9]+-[0-9a-f]{16}", arguments.file) and not file.exists()

    def ask() -> Any:
        if is_run:
            return call(target, "model.import", {"path": arguments.file})
        return import_model(target, file)

    present(ask, plain, arguments, doing="importing")


def runs(answer: RunList) -> str:
    """`gossipctl model list`."""
    if not answer["runs"]:
        return "there are no checkpoints yet"
    rows = [
        (
            run["run"],
            run["name"] or None,
            run["round"],
            None if run["saved_at"] is None else moment(run["saved_at"]),
            size(run["size_bytes"]),
            "current" if run["in_force"] else "",
        )
        for run in answer["runs"]
    ]
    shown = table(("RUN", "JOB", "ROUND", "SAVED", "SIZE", ""), rows)
    total = f"{size(answer['size_bytes'])} in total"
    return f"{shown}\n\n{total}\ndates, changes and answers: gossipctl job runs"


def deleted(answer: DeletedRuns) -> str:
    """`gossipctl model delete`."""
    return f"deleted {', '.join(answer['deleted'])}: {size(answer['size_bytes'])} freed"
