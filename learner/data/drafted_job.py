"""Draft a job from an owner's data, short enough to be read and corrected."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from gossipd.inputs.preparation import NEWEST
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.errors import LearnerError
from learner.job.tables.columns import Own, tasks_for
from learner.schema import toml_value

COLUMNS = """\
# What the columns mean, for all owners. Each owner's columns and values are found by their names.
# The model sees (number - typical) / spread. Correct what is wrong; all members read this file.
"""
START = "# Start the network: gossipd start --config gossipd.toml --job job.toml\n"
TRAINING = """\
[training]
min_peers = {owners}  # training waits until so many owners are there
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
) -> str:
    """The job's TOML text, in which no figure rests on fewer than `least` records. Raises
    LearnerError."""
    form, _, path = source.partition(":")
    name = toml_value(re.sub(r"[^\w -]", " ", Path(path).stem).strip() or "job")
    head = f"{START}name = {name}\n\n{TRAINING.format(owners=owners)}\n"
    if form == "csv":
        return head + _of_table(path, predict, kind, own, least)
    if form == "folder":
        return head + _of_images(Path(path).expanduser())
    raise LearnerError("data", f"{source}: a job can be drafted from a table or a folder of images")


def _of_table(path: str, predict: Sequence[str], kind: str, own: Own, least: int) -> str:
    from learner.data.tables.drafting import as_toml, draft
    from learner.data.tables.files.notation import Unclear, named
    from learner.data.tables.source import opened

    table = opened(path, own)
    if not predict:
        raise LearnerError(
            "data", f"say which column the model is to predict: --predict {[*table.columns][-1]!r}"
            f" (there are {named([*table.columns], 30)})",
        )  # fmt: skip
    try:
        drafted = draft(table, predict, kind, fewest=least)
        task = tasks_for({name: one.column for name, one in drafted.items()})[0]
    except (Unclear, ValueError) as error:
        raise LearnerError("data", f"{path}: {error}") from error
    optimizer = f"[optimizer]\nlr = {task.drafted_rate}\n\n" if task.drafted_rate else ""
    return f'[model]\nname = "mlp"\n\n{optimizer}[data]\n{PREPARATION}\n{COLUMNS}{as_toml(drafted)}'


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
