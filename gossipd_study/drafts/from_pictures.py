"""Draft the classes and the model of a job from a folder that has a sub-folder for each class.

The model is a head on a base, or else a small convnet. `Contents` lists the folder: it yields
(is held out, class name, pictures) for each sub-folder.
"""

from __future__ import annotations

import contextlib
import statistics
import unicodedata
from collections.abc import Sequence
from pathlib import Path

from gossipd.bases.pin import PICTURES
from gossipd.inputs.networks import count_weights
from gossipd.inputs.pictures import PictureDamaged, opened
from gossipd.inputs.preparation import REDUCED
from gossipd.messages import Message, Remedy
from gossipd_study.choices import Choices
from gossipd_study.drafts import bases, class_folders, picture_settings, pictures_report
from gossipd_study.drafts.model_draft import (
    HEAD_ON_BASE,
    SMALL_CONVNET,
    ModelDraft,
    preparation_line,
)
from gossipd_study.drafts.options import DraftOptions, Notify
from learner.data.account import Account
from learner.data.disk import folders, masks, picture_groups
from learner.data.disk.folders import Contents
from learner.errors import LearnerError
from learner.job.settings import Data
from learner.schema import toml_value

# The side of a picture in pixels, for a network without a base.
MIN_SIDE = 16
MAX_SIDE = 32
SAMPLED_PER_CLASS = 20  # pictures opened to choose image_size and image_colours
GREY_MODES = ("1", "L", "LA", "I", "F", "I;16", "I;16B", "I;16L")  # of Pillow


def draft_from_pictures(options: DraftOptions, notify: Notify) -> ModelDraft:
    """List the folder, and choose classes, base and network. Raises LearnerError."""
    _refuse_table_flags(options)
    path = Path(options.path).expanduser()
    contents = folders.contents(path)
    classes = _choose_classes(path, contents, options.classes, notify)
    nesting = contents.nesting(confirmed={_folder_name(typed) for typed in options.classes})
    account = Account()
    pictures_report.add_skipped(account, contents, path)
    # Without patterns for file names, only DICOM headers define groups of records.
    for note in folders.groups_in(contents.files, patterns=()).notes:
        notify(note)

    settings = 'source = "own"  # each owner\'s images\n'
    settings += preparation_line(REDUCED)  # later versions differ only for tables
    settings += f"classes = {toml_value(classes)}  # list those of all owners\n"
    training_files = contents.files[0]  # a second entry would have the held-out files
    # Look for ids that repeat in the files' paths.
    if groups := picture_groups.proposal(training_files.by_class()):
        settings += f"{groups.setting}  # {groups}, which are held out together\n"

    base = bases.choose_base(options.base, PICTURES, bases.FOR_PICTURES, notify)
    input_shape: tuple[int, ...]
    if base is None:
        network = SMALL_CONVNET
        input_shape = (3, MAX_SIDE, MAX_SIDE)
        settings += _convnet_settings(contents)
    else:
        network = HEAD_ON_BASE
        input_shape = (base.width,)
    # The brightness and the CT window.
    settings += picture_settings.draft_settings(contents.paths, options.least, account)
    return ModelDraft(
        network=network,
        base=base,
        task=Data().task,
        weight_count=count_weights(network.name, input_shape, len(classes), {}),
        data_settings=settings,
        class_counts=[len(files) for _, _, files in contents if files],
        account=account,
        classes=classes,
        questions=[nesting.question()] if nesting else [],
    )


def _refuse_table_flags(options: DraftOptions) -> None:
    flags = {
        "--time": bool(options.time),
        "--column": options.choices != Choices(),
        "--statistics": options.statistics,
    }
    for flag, is_given in flags.items():
        if is_given:
            message = Message(
                f"{options.source}: {flag} is for tables",
                Remedy("leave it out", page="leave them out"),
                page="times, kinds of columns and statistics are for tables",
            )
            raise LearnerError("data", message)


def _choose_classes(
    path: Path, contents: Contents, typed_classes: Sequence[str], notify: Notify
) -> list[str]:
    """Return the names of the folders and those of --classes.

    Raises LearnerError if there are fewer than two, or if the folders hold masks or are
    patients."""
    folder_names = {name for _, name, files in contents if files}
    if not folder_names:
        raise contents.refusal(f"{path}: there is no folder with images of a class")
    # By naming a folder in --classes, the owner confirms that it is a class.
    confirmed = {_folder_name(typed) for typed in typed_classes}
    # Segmentation masks would be mistaken for pictures to classify.
    if mask_finding := masks.in_folder(path, contents.paths, confirmed):
        raise LearnerError("data", mask_finding.prefixed(f"{path}: "))

    unconfirmed_count = len(folder_names - confirmed)
    if sign := class_folders.find_patient_sign(contents, confirmed):
        finding = f"{sign.finding}, and all members would read their names"
        message = Message(
            f"{finding} in the job.", class_folders.MOVE_OR_CONFIRM, page=f"{finding} in the study."
        )
        if sign.is_clear:
            raise LearnerError("data", message.prefixed(f"{path}: "))
        notify(message.prefixed("warning: "))
    elif unconfirmed_count >= class_folders.MANY_FOLDERS:
        names = f"warning: the names of {unconfirmed_count} folders"
        notify(
            Message(
                f"{names} are in the job as classes, and all members read it",
                "if they name people, do not submit it",
                page=f"{names} are in the study as classes, and all sites read it",
            )
        )

    classes = sorted(folder_names | confirmed)
    if len(classes) < 2:
        remedy = Remedy(
            "name those of the other owners with --classes",
            page="name those of the other sites under further classes",
            field="classes",
        )
        raise contents.refusal(Message(f"{path}: all images are of one class", remedy))
    return classes


def _folder_name(typed: str) -> str:
    """Normalise a typed class as the names of folders are. Raises LearnerError for a path."""
    if typed.startswith(".") or "/" in typed or "\\" in typed:
        finding = f"{typed} cannot be the name of a class's folder"
        raise LearnerError("data", Message(f"--classes: {finding}", page=finding, field="classes"))
    return unicodedata.normalize("NFC", typed)


def _convnet_settings(contents: Contents) -> str:
    """Write the lines of [data] for a network that reads pixels, from a sample of the pictures."""
    sides = []
    modes = set()
    for _, _, files in contents:
        stride = len(files) // SAMPLED_PER_CLASS + 1
        for file in files[::stride]:
            # `gossipd data check` names the damaged files.
            with contextlib.suppress(OSError, PictureDamaged), opened(file) as image:
                sides.append(min(image.size))
                modes.add(image.mode)
    usual_side = statistics.median_high(sides) if sides else MAX_SIDE
    side = min(MAX_SIDE, max(MIN_SIDE, usual_side))
    colours = "grey" if modes and modes.issubset(GREY_MODES) else "rgb"
    return (
        f"image_size = {side}\n"
        f'image_colours = "{colours}"  # rgb or grey\n'
        'augment = ["shift"]  # add "flip" if left and right mean the same\n'
    )
