"""The commands `gossipctl model evaluate`, `export`, `import`, `list` and `delete`."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import (
    Arguments,
    Commands,
    chosen_run,
    patient,
    plain,
    present,
    shows,
    takes_run,
)
from cli.control.model_folder import export_folder, is_folder
from cli.control.run_names import (
    HELP,
    find_run,
    finding_run,
    listed_runs,
    run_id,
    runs_named,
)
from cli.control.run_table import incomplete_note
from cli.printable import printable
from cli.subjects import study_function
from cli.tables import moment, size, table
from cli.transfers import export_model, import_model, write_errors
from cli.without_daemon import also_without_daemon
from daemon.job.life import State
from gossipd.client import MAX_TIMEOUT_S, REFUSED, USAGE, ControlError, Target, call
from gossipd.inputs.limits import MAX_MODEL_HEADER_BYTES
from gossipd.run_words import is_id
from gossipd.tasks import metrics
from learner.metadata.checkpoint_metadata import PREFIX_BYTES, read_metadata
from learner.metadata.model_figures import BEST, EXPORTED, LAST, about_export

if TYPE_CHECKING:
    from gossipd.api.models import DeletedRuns, ModelEvaluation, RunList

AS_FOLDER = (
    "this is a file with the script's own names. For from_pretrained, export a folder: end its name"
    " with /"
)
PICKLE_ENDINGS = (".pt", ".pth", ".bin", ".ckpt")
NO_PICKLE = (
    "this file is safetensors, whatever its name, so torch.load cannot read it. Load it with"
)
LOAD_SCRIPT_MODEL = (
    "from safetensors.torch import load_file; model.load_state_dict(load_file({file!r}))"
)
FROZEN = "It lacks frozen weights, and without --personal the personal ones; then add strict=False"
LOAD_MODEL = "import gossipd; model = gossipd.load({file!r})"
NOT_EVALUATED = (
    "nothing was evaluated: that needs held-out records, or a running script with `evaluate`. A"
    " script of several processes answers only between turns. gossipctl job runs has the last"
    " scores. To score a finished run again at all owners, its leader types: gossipd run --from RUN"
    " --evaluate SCRIPT"
)


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    group = commands.group("model", "export, import and evaluate models; delete checkpoints")
    evaluate = group.add(
        "evaluate", "evaluate the current model, or an earlier run's, on held-out data", _evaluate,
        "gossipctl model evaluate", "gossipctl model evaluate 3",
    )  # fmt: skip
    takes_run(evaluate)
    export = group.add(
        "export", "write the current model, or an earlier run's, to a safetensors file", _export,
        "gossipctl model export model.safetensors", "gossipctl model export my-adapter/",
        "gossipctl model export earlier.safetensors 3",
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
    export.add_argument(
        "--personal",
        action="store_true",
        help="add the personal tensors that this peer's script has stored with the run",
    )
    which = export.add_mutually_exclusive_group()
    which.add_argument(
        "--best", action="store_true",
        help="not the last model, but the best one: by all owners' records if the script has"
        " `best`, or else by this peer's",
    )  # fmt: skip
    which.add_argument(
        "--last-complete",
        action="store_true",
        help="of a script's incomplete run: the last model that all owners have trained",
    )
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
        help=f"a safetensors file, or {HELP}",
    )  # fmt: skip
    group.add(
        "list", "list the runs with checkpoints at this peer",
        also_without_daemon(shows("model.list", runs)), "gossipctl model list",
    )  # fmt: skip
    delete = group.add(
        "delete", "permanently delete the checkpoints of runs, and keep their metrics", _delete,
        "gossipctl model delete 3 4", "gossipctl model delete --old",
    )  # fmt: skip
    delete.add_argument("runs", nargs="*", metavar="RUN", help=HELP)
    delete.add_argument(
        "--old",
        action="store_true",
        help="all runs but the current one, and the other runs of its experiment",
    )


@finding_run
def _evaluate(target: Target, arguments: Arguments) -> None:
    def evaluation() -> ModelEvaluation:
        answer = call(
            _with_long_timeout(target, arguments), "model.evaluate", chosen_run(arguments)
        )
        has_score = answer.get("accuracy") is not None or answer.get("test_loss") is not None
        if not (has_score or _figures_of(answer)):
            raise ControlError(REFUSED, NOT_EVALUATED)
        return answer

    present(evaluation, evaluated, arguments, doing="evaluating")


def _figures_of(answer: ModelEvaluation) -> dict[str, Any]:
    last: Mapping[str, Any] = answer.get("last") or {}
    return {**last.get("figures", {}), **answer.get("figures", {})}


def evaluated(answer: ModelEvaluation) -> str:
    """Format the answer of `model evaluate`: its plain values, and a table with the metrics of the
    model and of the constant answer.
    """
    lines = plain({key: value for key, value in answer.items() if not isinstance(value, dict)})
    # `last` describes the last model. Its "unit" is that of the predicted number.
    last: Mapping[str, Any] = answer.get("last") or {}
    if not (figures := _figures_of(answer)):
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
    # --home and --alone train a model first, which needs a running daemon.
    command = _write_model if arguments.own else also_without_daemon(_write_model)
    command(target, arguments)


@finding_run
def _write_model(target: Target, arguments: Arguments) -> None:
    """`arguments.own` is set by --home and --alone, which export a model that is trained on this
    peer's own data, instead of the network's model. `chosen_run` is empty for the current run.
    """
    which_model = ({"best": True} if arguments.best else {}) | chosen_run(arguments)
    if arguments.last_complete:
        which_model["last_complete"] = True
    if arguments.personal:
        if arguments.own or is_folder(arguments.file):
            raise ControlError(REFUSED, "--personal needs a file, and neither --home nor --alone")
        which_model["personal"] = True
    long_timeout_target = patient(target, arguments)
    file = Path(arguments.file)
    if arguments.own and chosen_run(arguments):
        raise ControlError(REFUSED, "--home and --alone are for the current run; leave out RUN")
    if arguments.own and is_folder(arguments.file):
        raise ControlError(REFUSED, "--home and --alone write a file, not a folder; name one")
    if not arguments.overwrite:
        _check_replaceable(file)

    def ask() -> Any:
        if is_folder(arguments.file):
            return export_folder(
                long_timeout_target, file, overwrite=arguments.overwrite, **which_model
            )
        written = export_model(long_timeout_target, file, **which_model)
        # If the run has no best model, --best writes the last one. So add which model the file has,
        # and why.
        reason = _why_not_chosen(target) if arguments.best and not chosen_run(arguments) else ""
        which = BEST if arguments.best else LAST
        return written | about_export(file, wanted=which, not_chosen=reason)

    if arguments.own:
        export_own = study_function("own_models:export_own")  # imports it from `gossipd_study`
        present(lambda: export_own(target, file, arguments.own), plain, arguments, doing="training")
    else:
        present(ask, plain, arguments, doing="exporting")
    if arguments.best and not arguments.json and (choice := _scripts_choice(file)):
        print(f"gossipctl: {printable(choice)}", file=sys.stderr)
    if not arguments.json and (advice := _how_to_load(file)):
        print(f"gossipctl: {advice}", file=sys.stderr)
    if not chosen_run(arguments):
        say_if_unfinished(target, arguments)
    if not (arguments.json or arguments.own or arguments.last_complete):
        _say_if_incomplete(target, str(which_model.get("run", "")))


def _say_if_incomplete(target: Target, run_id: str) -> None:
    """Warn if an owner was missing from rounds of the exported run; '' is the current run."""
    with suppress(ControlError):  # the export has succeeded anyway
        for run in listed_runs(target):
            is_exported = run["run"] == run_id if run_id else run["is_current"]
            if is_exported and run.get("missing"):
                print(f"gossipctl: {printable(incomplete_note(run))}", file=sys.stderr)


def _check_replaceable(file: Path) -> None:
    """Raise ControlError if the file exists and is no model, so that an export cannot overwrite,
    say, the owner's data. A model file that was cut off counts as a model.
    """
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


def _scripts_choice(file: Path) -> str:
    """Name the round and the metrics of a script's best model; '' for any other file. Owners
    compare these, because their files differ in the signature.
    """
    if not file.is_file():  # a pipe cannot be read again
        return ""
    with suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
        about = json.loads(read_metadata(file)[EXPORTED])
        if about["model"]["name"] == "script" and about["which"] == BEST:
            scores = [
                f", {name} {metrics.shown(name, value)}"
                for name, value in about.get("figures", {}).items()
                if value is not None
            ]
            return f"this is the model of round {about['round']}{''.join(scores)}"
    return ""


def _how_to_load(file: Path) -> str:
    """Return advice on loading an exported file if its name misleads, and otherwise ''.

    A name such as model.pt suggests `torch.load`. A name without an ending, or an adapter's name,
    suggests Hugging Face's `from_pretrained`.
    """
    is_for_pickle = file.suffix.lower() in PICKLE_ENDINGS
    is_for_library = not file.suffix or file.name == "adapter_model.safetensors"
    if not (is_for_pickle or is_for_library) or not file.is_file():
        return ""
    is_of_script = False
    with suppress(OSError, ValueError, KeyError, TypeError):
        is_of_script = json.loads(read_metadata(file)[EXPORTED])["model"]["name"] == "script"
    if is_for_library:
        return AS_FOLDER if is_of_script else ""
    if is_of_script:
        return f"{NO_PICKLE}\n  {LOAD_SCRIPT_MODEL.format(file=str(file))}\n{FROZEN}"
    return f"{NO_PICKLE}\n  {LOAD_MODEL.format(file=str(file))}"


def _why_not_chosen(target: Target) -> str:
    """Return why this peer has not chosen a best model; '' if it has, or if that is unknown."""
    with suppress(ControlError):  # the export has succeeded anyway
        return str(call(target, "train.status").get("not_chosen", ""))
    return ""


def say_if_unfinished(target: Target, arguments: Arguments) -> None:
    """Warn on standard error if the model is not the final one, as training has not finished."""
    if arguments.json:
        return
    with suppress(ControlError):  # the command has succeeded anyway
        train = call(target, "train.status")
        if train["rounds"] and train["state"] not in (State.FINISHED, State.FINISHED_ALONE):
            first = "start the script again, and " if train["state"] == State.NO_SCRIPT else ""
            print(
                f"gossipctl: training is not finished (round {train['round']} of"
                f" {train['rounds']}); for the final model, {first}do this again when it is",
                file=sys.stderr,
            )


def _with_long_timeout(target: Target, arguments: Arguments) -> Target:
    """Allow the longest timeout for a named RUN, unless the user has set one. The model of an
    earlier run has to be loaded first, which may take minutes on a busy machine.
    """
    keeps_timeout = arguments.timeout is not None or not chosen_run(arguments)
    return target if keeps_timeout else target._replace(timeout_s=MAX_TIMEOUT_S)


def _import(target: Target, arguments: Arguments) -> None:
    """An argument that does not look like a file may name a run."""
    file = Path(arguments.file)
    word = arguments.file
    # `file.name` differs from the word if the word has a folder in it.
    is_file_name = file.name != word or file.suffix in (".safetensors", *PICKLE_ENDINGS)
    may_be_run = not is_file_name and not file.exists()

    def ask() -> Any:
        if may_be_run and (is_id(word) or runs_named(listed_runs(target), word)):
            return call(target, "model.import", {"path": run_id(target, word)})
        return import_model(patient(target, arguments), file)

    present(ask, plain, arguments, doing="importing")


def runs(answer: RunList) -> str:
    """Format the answer of `gossipctl model list`."""
    if not answer["runs"]:
        return "there are no checkpoints yet"
    head: tuple[str, ...] = ("RUN", "JOB", "ROUND", "SAVED", "SIZE", "")
    rows: list[tuple[Any, ...]] = [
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
    notes = [f"{size(answer['size_bytes'])} in total"]
    # For runs of scripts, RUN is the number in `gossipctl job runs`, and the id moves to ID.
    if any("row" in run for run in answer["runs"]):
        head = ("RUN", "NAME", "ID", *head[1:])
        rows = [
            (run.get("row"), run.get("run_name") or None, *row)
            for run, row in zip(answer["runs"], rows, strict=True)
        ]
        notes.append("settings and metrics: gossipctl job runs")
        notes.append("to free the disk and keep those: gossipctl model delete --old")
    else:
        notes.append("dates, changes and answers: gossipctl job runs")
    return "\n".join([table(head, rows), "", *notes])


def _delete(target: Target, arguments: Arguments) -> None:
    if not arguments.runs and not arguments.old:
        raise ControlError(USAGE, "name the runs whose checkpoints are deleted, or give --old")
    also_without_daemon(_delete_checkpoints)(target, arguments)


def _delete_checkpoints(target: Target, arguments: Arguments) -> None:
    params = {"runs": _saved_versions(target, arguments.runs), "old": arguments.old}
    present(lambda: call(target, "model.delete", params), deleted, arguments, doing="deleting")


def _saved_versions(target: Target, words: list[str]) -> list[str]:
    """Convert the user's words for runs to ids. Raises ControlError.

    A run may consist of several versions of the job, each with its own id. A number or a name
    stands for all of them that have checkpoints.
    """
    if all(map(is_id, words)):
        return words
    listed = listed_runs(target)
    saved = {run["run"] for run in call(target, "model.list")["runs"]}
    ids = []
    for word in words:
        if is_id(word) or (run := find_run(listed, word)) is None:
            ids.append(word)
        else:
            saved_ids = [version for version in run.get("versions", ()) if version in saved]
            ids += saved_ids or [run["run"]]
    return ids


def deleted(answer: DeletedRuns) -> str:
    """Format the answer of `gossipctl model delete`."""
    if not answer["deleted"]:
        return "there are no old checkpoints, so nothing was deleted"
    # `rows` maps the ids of a script's runs to their numbers. Other runs are named by their ids.
    rows = answer.get("rows", {})
    names = [run for run in answer["deleted"] if run not in rows]
    if numbers := sorted(set(rows.values())):
        names.insert(0, f"the checkpoints of run{'s' if numbers[1:] else ''} {_ranges(numbers)}")
    lines = [f"deleted {', '.join(names)}: {size(answer['size_bytes'])} freed"]
    if (left := answer.get("personal_left")) is not None:
        lines.append("their personal tensors are deleted too, but not from your backups")
        if left:
            lines.append(f"these runs still have personal tensors: {', '.join(left)}")
    if numbers:
        lines.append("settings and metrics stay: gossipctl job runs")
    return "\n".join(lines)


def _ranges(numbers: list[int]) -> str:
    """Write sorted numbers as '1 to 4, 7'."""
    firsts = [number for number in numbers if number - 1 not in numbers]
    lasts = [number for number in numbers if number + 1 not in numbers]
    spans = zip(firsts, lasts, strict=True)
    return ", ".join(str(first) if first == last else f"{first} to {last}" for first, last in spans)
