"""Draft a job from an owner's data, short enough to be read and corrected."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from gossipd.inputs.preparation import NEWEST
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.errors import LearnerError
from learner.job.settings import Data, Optimizer, Training
from learner.job.tables.columns import Own, tasks_for
from learner.job.tables.length import round_length
from learner.schema import toml_value

COLUMNS = """\
# What the columns mean, for all owners. Each owner's columns and values are found by their names.
# The model sees (number - typical) / spread. Correct what is wrong; all members read this file.
"""
START = "# Start the network: gossipd start --config gossipd.toml --job job.toml\n"
TRAINING = """\
[algorithm]
weighting = "samples"  # each record counts the same; "equal": each owner, as private jobs need

[training]
min_peers = {owners}  # training waits until so many owners are there
"""
# One rule for all tables, found on real ones of 150 to 75,000 rows (docs/measurements.md).
PASSES = 30
FOR_TABLES = """\
[model]
name = "table"  # a linear path beside a hidden layer, with bends of the numbers; or linear, mlp

[optimizer]
lr = {rate:g}
schedule = "cosine"  # the rate falls to 0 in the last round
penalty = {penalty:.3g}  # L2, divided by all owners' rows; raise it if the model overfits
"""
# A table's model is small. In a sparse graph, large sites would agree only through small ones.
MOST_COMPLETE = 32  # owners
COMPLETE = """\
[gossip]
topology = "complete"  # each owner averages with all others; for many owners: "expander"

"""
PREPARATION = f"preparation = {NEWEST}  # the version of the rules by which files become inputs\n"
FEWEST_PIXELS, MOST_PIXELS = 16, 64  # of a side, in a first model
GREY = ("1", "L", "LA", "I", "F", "I;16", "I;16B", "I;16L")  # Pillow's modes


def draft_job(
    source: str,
    predict: Sequence[str],
    kind: str,
    own: Own,
    owners: int,
    *,
    least: int = LEAST_RECORDS,
    rows: int = 0,
    time: str = "",
    events: Sequence[str] = (),
) -> str:
    """The job's TOML text, in which no figure rests on fewer than `least` records. `rows`: of all
    owners' tables, 0 if they are to tell each other. With the column `time`, the job predicts the
    time until that in `predict` has one of the `events`. Raises LearnerError."""
    form, _, path = source.partition(":")
    name = toml_value(re.sub(r"[^\w -]", " ", Path(path).stem).strip() or "job")
    head = f"{START}name = {name}\n\n{TRAINING.format(owners=owners)}"
    if form == "csv":
        rest = _of_table(path, predict, kind, own, least, time, events)
        return f"{head}{_length(rows, owners)}\n{COMPLETE * (owners <= MOST_COMPLETE)}{rest}"
    if rows or time:
        flag = "--rows" if rows else "--time"
        raise LearnerError("data", f"{source}: {flag} is for tables; leave it out")
    if form == "folder":
        return f"{head}\n{_of_images(Path(path).expanduser())}"
    raise LearnerError("data", f"{source}: a job can be drafted from a table or a folder of images")


def _length(rows: int, owners: int) -> str:
    """The lines of [training] that say how long a table is trained."""
    lines = f"passes = {PASSES}  # over all owners' rows: with more rows, a round has more steps\n"
    if not rows:
        return lines
    trained = max(1, round(rows * (1 - Data().holdout)))
    length = round_length(Training(passes=PASSES), trained, max(1, owners))
    return (
        f"{lines}rows = {trained}  # that all owners train on; the rest of {rows} is held out\n"
        f"local_steps = {length.steps}  # of a round; private jobs ignore passes\n"
        f"batch_size = {length.batch}  # rows of a step\n"
    )


def _of_table(
    path: str,
    predict: Sequence[str],
    kind: str,
    own: Own,
    least: int,
    time: str,
    events: Sequence[str],
) -> str:
    from learner.data.drafts.columns import drafted_columns
    from learner.data.tables.drafting import as_toml
    from learner.data.tables.files.notation import Unclear
    from learner.data.tables.source import opened

    table = opened(path, own)
    try:
        drafted = drafted_columns(table, predict, kind, own, least=least, time=time, events=events)
        task = tasks_for({name: one.column for name, one in drafted.items()})[0]
    except (Unclear, ValueError) as error:
        raise LearnerError("data", f"{path}: {error}") from error
    # The loss of several columns is their mean, so each weighs less against the penalty.
    shared_by = 1 if task.has_events else sum(one.column.predict for one in drafted.values())
    settings = FOR_TABLES.format(
        rate=task.drafted_rate or Optimizer().lr, penalty=task.drafted_penalty / shared_by
    )
    return f"{settings}\n[data]\n{PREPARATION}\n{COLUMNS}{as_toml(drafted)}"


def _of_images(path: Path) -> str:
    from learner.data.disk.folders import found_images, training_files
    from learner.data.disk.picture_groups import proposal

    if not path.is_dir():
        raise LearnerError("data", f"{path}: there is no such folder; check the path")
    found = [(name, files) for _, name, files in found_images(path) if files]
    classes = list(dict.fromkeys(name for name, _ in found))
    if not classes:
        raise LearnerError("data", f"{path}: there is no folder with images of a class")
    size, colours = _form([file for _, files in found for file in files[:: len(files) // 20 + 1]])
    likely = proposal(training_files(path).by_class())
    groups = f"{likely.setting}  # {likely}, which are held out together\n" if likely else ""
    return (
        '[model]\nname = "cnn"\n\n[data]\nsource = "own"  # each owner\'s images\n'
        f"{PREPARATION}classes = {toml_value(classes)}  # list those of all owners\n"
        f"{groups}image_size = {size}\n"
        f'image_colours = "{colours}"  # rgb or grey\n'
        "image_white = 0  # the number of white in images of more than 8 bits, such as 4095\n"
    )


def _form(files: Sequence[Path]) -> tuple[int, str]:
    """The size and colours for a model of such images, from the readable ones."""
    from gossipd.inputs.pictures import PictureDamaged, opened

    sizes, is_grey = [], True
    for file in files:
        try:
            with opened(file) as image:
                sizes.append(min(image.size))
                is_grey = is_grey and image.mode in GREY
        except (OSError, PictureDamaged):  # `gossipd data check` names them
            continue
    usual = sorted(sizes)[len(sizes) // 2] if sizes else MOST_PIXELS
    return min(MOST_PIXELS, max(FEWEST_PIXELS, usual)), "grey" if sizes and is_grey else "rgb"
