"""The sections [data] and [partition] of a job: the data set, and how it is split into parts."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from gossipd import tasks
from gossipd.inputs import preparation as preparations
from learner.schema import setting

# For the help text of `target`: each task, with what it predicts.
_PREDICTED = [f"{name} ({task.predicts})" for name, task in tasks.TASKS.items()]
AUGMENTATIONS = ("flip", "crop", "shift", "brightness")


@dataclass(frozen=True, slots=True)
class Data:
    """The data set; a peer's own configuration may name another source."""

    source: str = setting(
        "digits",
        "own (each peer's own data), digits (embedded), two-moons, mnist, fashion-mnist, cifar10,"
        " none, folder:PATH (a"
        " folder of images per class), csv:PATH (a table: text, Excel or Parquet; data.columns says"
        " what its columns mean), npz:PATH, or package.module:factory (called with data.options;"
        " returns x, y or x, y, x_test, y_test, or a torch Dataset for training and perhaps one for"
        " tests)",
    )
    target: str = setting(
        tasks.DEFAULT,
        f"what the model predicts for a sample: {', '.join(_PREDICTED[:-1])} or {_PREDICTED[-1]}",
        choices=tasks.TASKS.keys(),
        since=12,
    )
    download: bool = setting(
        False, "allow torchvision to download a data set that is not on disk", continues=True
    )
    holdout: float = setting(
        0.2, "fraction held out for evaluation if the source has no test set",
        minimum=0.01, maximum=0.9,
    )  # fmt: skip
    classes: tuple[str, ...] = setting(
        (),
        "names of the classes, in order; default: as found in the data. Required if a peer's data"
        " lacks a class, so that class numbers mean the same on all peers",
    )
    event: str = setting(
        "",
        "of two classes, the one that sensitivity, average precision and a threshold are about;"
        " default: the one whose name says so (yes, died, positive, …), or else the second",
        since=18,
        continues=True,
    )
    options: dict[str, Any] = setting(
        {},
        "keyword arguments for two-moons and for package.module:factory; for a table of plain"
        " numbers without data.columns, target names the column to predict",
    )
    columns: dict[str, Any] = setting(
        {},
        "what the columns of all owners' tables mean"
        " (gossipd manual data); gossipd init --data FILE"
        " --predict COLUMN writes it",
        since=13,
    )
    attached: str = setting(
        "",
        "the hash of the columns, if there are too many for the job's message; set by gossipd",
        since=13,
    )
    image_size: int = setting(
        32, "images of a folder are resized to this width and height", minimum=8, maximum=1024
    )
    image_white: float = setting(
        0.0,
        "the value of white in images with more than 8 bits, such as 4095 for X-rays with 12 bits;"
        " 0: the largest possible value (65535, or 1 in images of fractions)",
        minimum=0,
        maximum=1e9,
        since=13,
    )
    image_window: tuple[float, ...] = setting(
        (),
        "the centre and width, in HU, of the window for all owners' CT files, such as [40, 400];"
        " default: each file's own",
        since=19,
    )
    image_brightness: tuple[float, ...] = setting(
        (),
        "the typical mean brightness of a picture, from 0 to 1, and its spread; a peer whose"
        " pictures are over three spreads away does not train until its owner confirms them",
        since=19,
        continues=True,
    )
    image_colours: str = setting(
        "rgb",
        "what the model sees of images: rgb, or grey (one channel)",
        choices=("rgb", "grey"),
        since=13,
    )
    augment: tuple[str, ...] = setting(
        (),
        'random changes of training images, as in ["flip", "crop"]: flip (left and right), crop'
        " (move by up to an eighth, and fill with black), shift (the same, but repeat the edge),"
        " brightness (by up to 20 %)",
        choices=AUGMENTATIONS,
        since=12,
    )
    groups: tuple[str, ...] = setting(
        (),
        "where the path of an image has the id of its patient, whose images are held out together:"
        ' ["{group}/*"] for sub-folders of the class folders, ["{group}_*"] for P017_left.png. The'
        " first pattern that fits counts",
        since=18,
    )
    preparation: int = setting(
        0,
        "the version of the rules by which files become inputs"
        " (gossipd manual data); 0: that of the"
        " model which the job goes on with, or else 2",
        minimum=0,
        maximum=preparations.NEWEST,
        since=18,
        values_since={preparations.SIGNED: 27},
    )

    @property
    def task(self) -> tasks.Task:
        """The task that `target` names. Raises ValueError if there is none."""
        return tasks.task_named(self.target)


@dataclass(frozen=True, slots=True)
class Partition:
    """How a data set that every peer has is split; each peer trains on one part of it."""

    kind: str = setting(
        "iid",
        "how (gossipd manual laboratory):"
        " iid (equal random parts), dirichlet or quantity (skewed labels"
        " or sizes), contiguous, extreme, gamma-similarity or shards (blocks, in the data's order"
        " or sorted by label), label-separated, classes or ratios (the classes of each part), none"
        " (each peer uses all of its local data)",
        choices=(
            "iid", "dirichlet", "contiguous", "gamma-similarity", "extreme", "shards", "quantity",
            "label-separated", "classes", "ratios", "none",
        ),
    )  # fmt: skip
    parts: int = setting(
        5, "number of parts; there may be fewer peers than parts", minimum=1, maximum=100_000
    )
    alpha: float = setting(
        0.5, "for dirichlet and quantity: the concentration; smaller is more skewed", minimum=0.001,
        maximum=1_000_000,
    )  # fmt: skip
    gamma: float = setting(
        0.5, "for gamma-similarity: the fraction split iid; 0 is extreme, 1 is iid", minimum=0,
        maximum=1,
    )  # fmt: skip
    shards: int = setting(
        2, "for shards: shards per part; fewer is more skewed", minimum=1, maximum=100_000
    )
    classes: tuple[str, ...] = setting(
        (),
        'for classes: the class numbers of each part, as in ["0,1,2", "3,4,5"]; a class listed for'
        " several parts is split evenly among them",
    )
    drop_rest: bool = setting(False, "for classes: leave out the classes that no part lists")
    ratios: tuple[tuple[float, ...], ...] = setting(
        (), "for ratios: for each part a list with the ratio of each class (any scale)"
    )
    fractions: tuple[float, ...] = setting(
        (), "for ratios: the fraction of the data in each part; default: 1 / parts"
    )
    overlap: bool = setting(
        False,
        "for ratios: each part draws from all training samples, so parts share samples and the"
        " fractions may add up to more than 1. A part that needs more samples of a class than exist"
        " repeats them",
        since=18,
    )
