"""Checks a job's settings for a base, as far as that is possible without the base's files."""

from __future__ import annotations

import math
from typing import Any

from gossipd.bases.pin import PICTURES, TEXTS, Base, BaseError, name_of
from gossipd.inputs.preparation import WHOLE
from learner.schema import Problem

MAX_WRITTEN = 1000  # the most characters of a base's name or path
# The models that cannot serve as a head.
NO_HEADS = ("cnn", "convnet", "values", "script", "torchvision")
ANEW = "delete model.pinned, and the base is pinned anew"


def check_pin(written: str, pinned: dict[str, Any], source: str) -> list[Problem]:
    """Check that the pin is valid, and belongs to the base that the job names."""
    if len(written) > MAX_WRITTEN or not written.isprintable():
        return [Problem(source, "model.base", "must be a name on the hub, or a folder")]
    if not pinned:
        return []
    try:
        base = Base.read(pinned)
    except BaseError as error:
        return [Problem(source, "model.pinned", str(error), ANEW)]
    if not written:
        hint = f'write base = "{base.name}", or delete model.pinned'
        return [Problem(source, "model.base", "is missing", hint)]
    if name_of(written) != base.name:
        message = f"is the pin of {base.name}, but model.base is {written}"
        return [Problem(source, "model.pinned", message, ANEW)]
    return []


def check_posted(written: str, pinned: dict[str, Any], source: str) -> list[Problem]:
    """Check that a job from the network has a pin, and names no local folder."""
    if written and written != pinned.get("name"):
        hint = "submit the job with gossipctl job submit"
        return [Problem(source, "model.base", "is not the name of a pinned base", hint)]
    return []


def check_use(model: dict[str, Any], data: dict[str, Any], source: str) -> list[Problem]:
    """List the settings of a job's model and data that do not fit its base. Each peer may have its
    own data source, so whether the records are texts or pictures is checked when they are loaded.
    """
    problems = []
    if (name := model["name"]).partition(":")[0] in NO_HEADS:
        hint = "a script loads its own" if name == "script" else 'write name = "linear" or "mlp"'
        message = f"{name} cannot be the head on the features of model.base"
        problems.append(Problem(source, "model.name", message, hint))
    if data["augment"] and model["trained"] == "head":
        hint = 'remove it, or set model.trained = "adapters"'
        message = "cannot change pictures whose features are computed only once"
        problems.append(Problem(source, "data.augment", message, hint))
    # The hub gives a gated model only to users who have accepted its terms.
    if model["pinned"].get("gated") and model["trained"] == "all":
        message = "would send all weights of a gated base to other members"
        problems.append(Problem(source, "model.trained", message, 'write "adapters" or "head"'))
    kind = model["pinned"].get("kind")
    base = model["pinned"].get("name")
    columns = [column for column in data["columns"].values() if isinstance(column, dict)]
    has_text = any(column.get("kind") == "text" and not column.get("predict") for column in columns)
    if any(column.get("kind") == "picture" for column in columns):
        return problems  # see `check_pictures`
    if kind == PICTURES and columns:
        hint = 'take a base for texts, or give the column with their paths kind = "picture"'
        message = f"{base} reads pictures, but the job is for a table"
        problems.append(Problem(source, "model.base", message, hint))
    # With `attached`, the columns travel separately from the job, and cannot be seen here.
    elif kind == TEXTS and not (has_text or data["attached"]):
        hint = 'give a column kind = "text" in data.columns; gossipd init --data FILE drafts them'
        message = f"{base} reads texts, but the job has no column of text"
        problems.append(Problem(source, "model.base", message, hint))
    return problems


def check_pictures(model: Any, data: Any, source: str) -> list[Problem]:
    """List the mistakes in the settings for pictures, including a table's column of pictures.
    `model` and `data` are sections of a job.
    """
    problems = []
    pairs = {
        "data.image_window": (data.image_window, "a centre and a width above 0", "[40, 400]"),
        "data.image_brightness": (
            data.image_brightness,
            "a mean and a spread above 0",
            "[0.5, 0.1]",
        ),
    }
    for key, (pair, what, example) in pairs.items():
        if pair and not (len(pair) == 2 and all(map(math.isfinite, pair)) and pair[1] > 0):
            problems.append(Problem(source, key, f"must be {what}", f"such as {example}"))
    columns = [column for column in data.columns.values() if isinstance(column, dict)]
    has_column = any(column.get("kind") == "picture" for column in columns)
    if (has_column or data.image_brightness) and data.preparation < WHOLE:  # a version number
        what = "a column of pictures" if has_column else "data.image_brightness"
        problems.append(Problem(source, "data.preparation", f"must be {WHOLE} for {what}"))
    if has_column and (not model.base or model.pinned.get("kind") == TEXTS):
        message = "a column of pictures needs a base for pictures"
        problems.append(Problem(source, "model.base", message, "such as facebook/dinov2-small"))
    elif has_column and model.trained != "head":
        hint = 'write "head"; to fine-tune, use a folder for each class, or a training script'
        message = "the base of a column of pictures stays frozen"
        problems.append(Problem(source, "model.trained", message, hint))
    return problems
