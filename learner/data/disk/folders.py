"""Reads a folder of images with one sub-folder for each class, like torchvision's ImageFolder.

Version 1 of the preparation takes pixels as they are stored. Version 2 turns pictures upright and
scales them by their bit depth. Version 3 also converts colour profiles and transparency. Old
versions must keep giving the same inputs, because trained models depend on them.

`listing` says which files are used, and `gossipd.inputs.pictures` decodes and resizes each image.
"""

from __future__ import annotations

import contextlib
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path, PurePath
from typing import TYPE_CHECKING

import numpy

from gossipd.inputs import pictures
from gossipd.inputs.picture_files import formats
from gossipd.inputs.picture_files.dicom import Ids
from gossipd.inputs.pictures import PictureDamaged, Pixels, pixels
from gossipd.inputs.preparation import AS_STORED, BY_RECORD, NEWEST, UNNAMED
from gossipd.messages import Message, Remedy
from learner.data.disk.left_out import FORBIDDEN, LeftOut
from learner.data.disk.listing import SYSTEM_FOLDERS, listed
from learner.data.disk.nested_folders import Nesting, find_nesting
from learner.data.disk.picture_groups import Groups, groups_of, telling
from learner.data.messages import chained, suffixed
from learner.errors import LearnerError

if TYPE_CHECKING:  # `gossipd data check` lists folders, and would wait seconds for torch
    from PIL.Image import Image
    from torch import Tensor

    from learner.data.disk.readers import Epoch, Inputs
    from learner.job.settings import Data

# The names of split folders.
TRAINING = ("train", "training")
HELD_OUT = ("test", "val", "valid", "validation")
MAX_NAMED = 20  # the most damaged files that a message names
# The number of images that are tested for whether another version of the preparation changes them.
SAMPLED = 500
AS_STORED_COLOURS = Message(
    "some pictures are transparent, inverted or have a colour profile, which counts only with"
    f" data.preparation = {BY_RECORD}; without it, black on a transparent ground is all black",
    page="some pictures are transparent, inverted or have a colour profile, which this study"
    " ignores; black on a transparent ground is all black",
)


@dataclass(frozen=True, slots=True)
class Files:
    """The training images, or the test images."""

    folder: Path  # the folder that has the class folders
    paths: Sequence[Path]
    ids: Mapping[Path, Ids] = field(default_factory=dict)  # from DICOM headers, such as a patient's

    def below_classes(self) -> list[PurePath]:
        """Return each image's path relative to its class folder."""
        return [PurePath(*path.parts[len(self.folder.parts) + 1 :]) for path in self.paths]

    def by_class(self) -> list[list[PurePath]]:
        """Return, for each class, the relative paths in which to search for patients' ids. Files
        whose DICOM header already names the patient are left out.
        """
        by_name: dict[str, list[PurePath]] = {}
        # `telling` replaces ids that tell no patients apart, such as "anonymous", by ''.
        patients = telling([self.ids[p].patient if p in self.ids else "" for p in self.paths])
        for path, below, patient in zip(self.paths, self.below_classes(), patients, strict=True):
            if not patient:
                by_name.setdefault(path.parts[len(self.folder.parts)], []).append(below)
        return list(by_name.values())


@dataclass(frozen=True, slots=True)
class Contents:
    """The files that were found in a folder, before any image is decoded."""

    split_folders: tuple[Path, ...]  # the folder for training, and perhaps a second one for testing
    images: tuple[dict[str, list[Path]], ...]  # for each of these: the images by class name
    ids: Mapping[Path, Ids]  # as in `Files`
    left_out: LeftOut  # the files that are not used, with the reasons

    def __iter__(self) -> Iterator[tuple[bool, str, list[Path]]]:
        """For each class folder: whether its images are held out, its name, and its images."""
        for index, classes in enumerate(self.images):
            yield from ((index > 0, name, files) for name, files in classes.items())

    @property
    def files(self) -> tuple[Files, ...]:
        """The training images, and perhaps the test images."""
        return tuple(
            Files(folder, [file for files in classes.values() for file in files], self.ids)
            for folder, classes in zip(self.split_folders, self.images, strict=True)
        )

    @property
    def paths(self) -> list[Path]:
        return [file for *_, files in self for file in files]

    def nesting(self, confirmed: Collection[str] = ()) -> Nesting | None:
        """Find class folders that hold the same folders, apart from the `confirmed` classes."""
        return find_nesting(self.split_folders, self.images, confirmed)

    def refusal(self, message: Message | str) -> LearnerError:
        """The error for missing images, with the reasons for the files that are not used."""
        message = Message.of(message)
        for note in self.left_out.notes():
            message = chained([suffixed(message, "."), note])
        return LearnerError("data", message)


@dataclass(frozen=True, slots=True)
class Folder:
    """The images and labels that were read."""

    names: tuple[str, ...]  # the class names
    x: Inputs
    y: Tensor
    x_test: Inputs | None = None
    y_test: Tensor | None = None
    depends_on_preparation: bool = False  # whether versions 1 and 2 give different pixels
    files: tuple[Files, ...] = ()  # the training files, and perhaps the test files
    notes: tuple[Message, ...] = ()  # about the files that are not used
    has_converted_colours: bool = False  # whether versions 2 and 3 give different pixels


@dataclass(frozen=True, slots=True)
class Look:
    """How a picture is prepared for the model. See `gossipd.inputs.pictures.pixels`."""

    size: int  # the width and height, in pixels
    white: float = 0.0  # the pixel value that counts as white; 0 for the format's default
    colours: str = "rgb"
    preparation: int = UNNAMED
    window: tuple[float, ...] = ()  # (centre, width) of the range of values to show; () for none

    @classmethod
    def of(cls, data: Data) -> Look:
        version = data.preparation or UNNAMED
        return cls(
            data.image_size, data.image_white, data.image_colours, version, data.image_window
        )

    def seen(self, file: Path, needed: int = 0) -> Image:
        """Decode a picture for a base whose input is `needed` pixels wide. Newer versions of the
        preparation shrink a large JPEG while they decode it. Raises PictureDamaged."""
        side = pictures.least_side(self.preparation, needed)
        return pictures.seen(file, white=self.white, window=self.window, side=side)

    def each_seen(self, files: Sequence[Path], needed: int = 0) -> Iterator[Image | PictureDamaged]:
        """Like `seen`, in as many threads as PyTorch has. A damaged file yields its error."""
        import torch

        side = pictures.least_side(self.preparation, needed)
        threads = torch.get_num_threads()
        return pictures.each_seen(
            files, threads=threads, white=self.white, window=self.window, side=side
        )


class ImageFiles:
    """A reader that decodes images when they are needed."""

    thread_safe = True

    def __init__(self, files: Sequence[Path], look: Look) -> None:
        self._files = files
        self._look = look
        channels = 1 if look.colours == "grey" else 3
        self.shape: tuple[int, ...] = (len(files), channels, look.size, look.size)

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        """Decode the chosen images to float32 [b, channels, size, size], from 0 to 1."""
        import torch

        # Convert with numpy, because torch would start a pool of threads in each reading thread.
        return torch.from_numpy(self.pixels(chosen.tolist()).astype(numpy.float32) / 255)

    def pixels(self, chosen: Iterable[int]) -> Pixels:
        """uint8 [b, channels, size, size]. Raises LearnerError (data) that names all damaged
        files."""
        images = []
        damaged = []
        for index in chosen:
            try:
                images.append(pixels(self._files[index], **asdict(self._look)))
            except PictureDamaged as error:
                damaged.append((self._files[index], error))
        if damaged:
            raise not_readable(damaged)
        return numpy.stack(images)


def not_readable(damaged: Sequence[tuple[Path, PictureDamaged]]) -> LearnerError:
    """Build the error that names damaged files. DICOM files are only counted, because the error
    goes into the log, and their paths often have the patient's id."""
    named = [(file, Message.of(error)) for file, error in damaged if not _is_dicom(file)]
    shown = named[:MAX_NAMED]
    message = Message(
        ", ".join(f"{file} ({why})" for file, why in shown),
        page=", ".join(f"{file} ({why.for_page()})" for file, why in shown),
    )
    if len(named) > MAX_NAMED:
        message = suffixed(message, f" and {len(named) - MAX_NAMED} others")
    if dicom_count := len(damaged) - len(named):
        count = "1 DICOM file" if dicom_count == 1 else f"{dicom_count:,} DICOM files"
        if named:
            count = f" and {count}"
        message = suffixed(
            message, f"{count} (gossipd data check FOLDER has the names)", page=count
        )
    message = message.prefixed("not readable as images: ")
    return LearnerError("data", message.with_remedies("repair or remove them"))


def _is_dicom(file: Path) -> bool:
    """Return whether a file may be DICOM: by its content, or because its name does not end like
    another image format.
    """
    with contextlib.suppress(OSError):
        if formats.format_of(file) == formats.DICOM:
            return True
    other_suffixes = {*formats.SUFFIXES} - {*formats.DICOM_SUFFIXES}
    return file.suffix.lower() not in other_suffixes


def read(
    path: Path,
    names: tuple[str, ...],
    look: Look,
    *,
    decode: bool = True,
    renamed: Mapping[str, str] | None = None,
) -> Folder:
    """Read a folder of class folders, or one with train/ and test/ (or val/) that have class
    folders.

    `names` are the job's classes; if it is empty, the folders' names are the classes. If `decode`
    is false, no pixels are read yet, and the inputs are readers. `renamed` maps a folder's name to
    its class, where the two differ. Raises LearnerError (data).
    """
    _refuse_paths(names)
    version = look.preparation
    content = contents(path, version, look.white)
    if renamed:
        images_by_class = [_renamed(images, renamed, version) for images in content.images]
        content = replace(content, images=tuple(images_by_class))
    classes = names or _class_names(content)
    # One pair (files, labels) for training, and a second one if there is a test folder.
    labelled = [
        _labelled(content, index, classes, version) for index in range(len(content.split_folders))
    ]
    training, y = labelled[0]
    sampled_files = training.paths[:: len(training.paths) // SAMPLED + 1] if decode else ()
    has_converted_colours = any(map(pictures.has_converted_colours, sampled_files))
    load_images = _images if decode else ImageFiles
    x, *x_test = (load_images(files.paths, look) for files, _ in labelled)
    notes = content.left_out.notes()
    if not names and (nesting := content.nesting()):
        notes.append(nesting.note())
    if has_converted_colours and version < BY_RECORD:
        notes.append(AS_STORED_COLOURS)
    return Folder(
        classes,
        x,
        y,
        x_test[0] if x_test else None,
        labelled[1][1] if x_test else None,
        depends_on_preparation=any(map(pictures.depends_on_preparation, sampled_files)),
        files=tuple(files for files, _ in labelled),
        notes=tuple(notes),
        has_converted_colours=has_converted_colours,
    )


def contents(path: Path, preparation: int = NEWEST, white: float = 0.0) -> Contents:
    """List the images of a folder. Reads only names and headers. Raises LearnerError (data)."""
    if not path.is_dir():
        raise LearnerError("data", Message(f"{path}: there is no such folder", "check the path"))
    try:
        split_folders = tuple(folder for folder in _split_folders(path, preparation) if folder)
        class_folders = [_class_folders(folder, preparation) for folder in split_folders]
    except PermissionError as error:
        raise LearnerError("data", FORBIDDEN.prefixed(f"{error.filename}: ")) from None
    # List all class folders in one call, and then sort the result by split folder and class again.
    folders = [folder for classes in class_folders for folder in classes.values()]
    listing = listed(path, folders, preparation=preparation, white=white)
    of_folder = dict(zip(folders, listing.pictures, strict=True))
    images = tuple(
        {name: of_folder[folder] for name, folder in classes.items()} for classes in class_folders
    )
    return Contents(split_folders, images, listing.ids, listing.left_out)


def groups_in(file_sets: Sequence[Files], patterns: Sequence[str]) -> Groups:
    """Find each image's group: in its path, by the `patterns` of `data.groups`, and in its DICOM
    header."""
    paths = [path for files in file_sets for path in files.below_classes()]
    headers = [files.ids.get(path) for files in file_sets for path in files.paths]
    return groups_of(paths, headers, patterns)


def training_files(path: Path) -> Files:
    """The images that are not in a folder of test images."""
    return contents(path).files[0]


def _split_folders(path: Path, preparation: int) -> tuple[Path, Path | None]:
    """Return the folders for training and for testing, or (path, None) if there is no such pair."""
    if preparation == AS_STORED:
        is_split = (path / "train").is_dir() and (path / "test").is_dir()
        return (path / "train", path / "test") if is_split else (path, None)
    train = _sub_folder(path, TRAINING)
    test = _sub_folder(path, HELD_OUT)
    return (path, None) if train is None or test is None else (train, test)


def _sub_folder(path: Path, names: Sequence[str]) -> Path | None:
    """The sub-folder with one of these names, ignoring case. Earlier names are preferred."""
    sub_folders = {entry.name.lower(): entry for entry in path.iterdir() if entry.is_dir()}
    return next((sub_folders[name] for name in names if name in sub_folders), None)


def _class_folders(path: Path, preparation: int) -> dict[str, Path]:
    """The class folders in `path`, by the name of their class."""
    skipped = () if preparation == AS_STORED else SYSTEM_FOLDERS
    return {
        _class_name(entry.name, preparation): entry
        for entry in sorted(path.iterdir(), key=str)
        if entry.is_dir() and entry.name[0] != "." and entry.name.lower() not in skipped
    }


def _class_name(written: str, preparation: int) -> str:
    """Normalize a folder's name: macOS writes "é" as two characters, other systems as one."""
    return written if preparation == AS_STORED else unicodedata.normalize("NFC", written)


def _renamed(
    images: Mapping[str, list[Path]], renamed: Mapping[str, str], preparation: int
) -> dict[str, list[Path]]:
    """Put the images of each folder under its class. Two folders of one class are joined."""
    by_class: dict[str, list[Path]] = {}
    for folder, files in images.items():
        name = _class_name(renamed.get(folder, folder), preparation)
        by_class.setdefault(name, []).extend(files)
    return by_class


def _class_names(content: Contents) -> tuple[str, ...]:
    names = sorted(content.images[0])
    if len(names) < 2:
        raise content.refusal(
            Message(
                f"{content.split_folders[0]}: a folder per class is needed (at least two), found"
                f" {len(names)}",
                Remedy(
                    "if this peer has fewer classes, list all in the job's data.classes",
                    page="if your site has fewer classes, ask the study's contact to list all",
                ),
            )
        )
    return tuple(names)


def _refuse_paths(names: tuple[str, ...]) -> None:
    """Raise LearnerError if a class name could lead out of the data folder. The names come from the
    leader, who is not trusted.
    """
    invalid = [
        n for n in names if n in ("", ".", "..") or not n.isprintable() or {"/", "\\"} & set(n)
    ]
    if invalid:
        message = Message(
            f"{', '.join(map(repr, invalid))} cannot be the name of a class folder",
            Remedy("write plain names", page="tell the study's contact"),
        )
        raise LearnerError("data", message.prefixed("data.classes: ", page=""))


def _labelled(
    content: Contents, index: int, names: tuple[str, ...], preparation: int
) -> tuple[Files, Tensor]:
    """Return the images of the split folder `index` (0 for training), and their labels, int64 [n].
    A label is the index of the image's class in `names`."""
    import torch

    path = content.split_folders[index]
    folders = content.images[index]
    label_by_class = {_class_name(name, preparation): label for label, name in enumerate(names)}
    if extra := folders.keys() - label_by_class.keys():
        nesting = content.nesting(confirmed=label_by_class)
        if nesting and not label_by_class.keys().isdisjoint(nesting.inner):
            raise LearnerError("data", nesting.refusal().prefixed(f"{path}: "))
        raise LearnerError(
            "data",
            Message(
                f"{path}: {', '.join(sorted(extra))} is not one of the classes {', '.join(names)}",
                Remedy(
                    "use the same folder names on all peers, or match yours (gossipd manual"
                    " matching)",
                    page="use the same folder names at all sites",
                ),
            ),
        )
    files = []
    labels = []
    for name, label in label_by_class.items():
        if (images := folders.get(name)) is None:
            continue  # a test set or a peer may lack a class
        if not images:
            raise content.refusal(
                Message(
                    f"{path / name}: there are no images of this class",
                    "add some, or remove the folder",
                )
            )
        files += images
        labels += [label] * len(images)
    if not files:
        raise content.refusal(Message(f"{path}: there is no folder of any class", "check the path"))
    return Files(path, files, content.ids), torch.tensor(labels)


def _images(files: Sequence[Path], look: Look) -> Inputs:
    """x uint8 [n, channels, size, size], or a reader if that is too large for the memory."""
    import torch

    from learner.data.disk.readers import fits_in_memory

    images = ImageFiles(files, look)
    if fits_in_memory(images.shape):
        return torch.from_numpy(images.pixels(range(len(files))))
    return images
