"""Detects class folders that hold the same folders, as when several sets were put together.

    Training/blight/1.png       the *outer* folders Training and Testing are read as the classes,
    Testing/blight/2.png        although the *inner* ones, such as blight, may be meant

Names play no part, since the outer folders may as well be sites or years. But real classes can
hold the same folders too, as in cat/front and dog/front. So this only gives a question, and
changes nothing in how a folder is read.

One exception: a test set without labels has no inner folders to compare. Then the only evidence is
that the one outer folder which has some is called like a training set.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from gossipd.messages import Message, Remedy

MIN_CLASSES = 2  # one inner folder, such as cat/images and dog/images, cannot be the classes
TRAINING_SET = re.compile(r"train(ing)?(set|data|images)?")  # after `_key`
MAX_NAMED = 5  # folders in a message
MOVE = (
    "move the pictures into one folder for each class, or put these below two folders that are"
    " called train and test"
)


@dataclass(frozen=True, slots=True)
class Nesting:
    """Outer folders, and the inner folders that several of them hold. Both are sorted."""

    outer: list[str]
    inner: list[str]

    @property
    def _finding(self) -> str:
        if len(self.outer) == 1:
            return f"the folder {self.outer[0]} is read as a class, but holds several folders"
        return (
            f"the folders {_listed(self.outer)} are read as the classes, but hold the same folders"
        )

    def question(self) -> Message:
        """Ask an owner who drafts a job which folders are the classes."""
        return Message(
            f"{self._finding}: {_listed(self.inner)}",
            f"if those are the classes, {MOVE}",
            Remedy(
                "if the outer folders are the classes, name them with gossipd init --classes",
                page="if the outer folders are the classes, name them under further classes",
                field="classes",
            ),
        )

    def note(self) -> Message:
        """Word it for a job that lists no classes. A note goes into the log, so it does not name
        the inner folders, which may be patients."""
        return Message(self._finding, f"if those are the classes, {MOVE}")

    def refusal(self) -> Message:
        """Word it for an owner whose inner folders are the job's classes."""
        return Message(f"the folders of the classes are inside {_listed(self.outer)}", MOVE)


def find_nesting(
    split_folders: Sequence[Path],
    images: Sequence[Mapping[str, Sequence[Path]]],
    confirmed: Collection[str] = (),
) -> Nesting | None:
    """Return the class folders that hold the same folders, or None. `images` has the pictures of
    each split folder, by class. `confirmed` folders are known to be classes.
    """
    inner_by_outer: dict[str, set[str]] = defaultdict(set)
    for split_folder, by_class in zip(split_folders, images, strict=True):
        for outer, files in by_class.items():
            if outer not in confirmed:
                inner_by_outer[outer] |= _inner_folders(files, len(split_folder.parts) + 1)
    divided = [outer for outer, inner in inner_by_outer.items() if inner]
    if len(divided) == 1 and TRAINING_SET.fullmatch(_key(divided[0])):
        return Nesting(divided, sorted(inner_by_outer[divided[0]]))
    holders = Counter(key for inner in inner_by_outer.values() for key in set(map(_key, inner)))
    shared_by_outer = {}
    for outer, inner in inner_by_outer.items():
        shared = {name for name in inner if holders[_key(name)] > 1}
        if len(shared) >= MIN_CLASSES:
            shared_by_outer[outer] = shared
    # A test set may lack classes, so it is enough that one outer folder has mostly shared ones.
    # That is not so if classes have a folder for each patient, and a few patients are in two.
    is_mostly_shared = any(
        2 * len(shared) > len(inner_by_outer[outer]) for outer, shared in shared_by_outer.items()
    )
    if len(shared_by_outer) < 2 or not is_mostly_shared:
        return None
    spellings = {_key(name): name for shared in shared_by_outer.values() for name in sorted(shared)}
    return Nesting(sorted(shared_by_outer), sorted(spellings.values()))


def _inner_folders(files: Iterable[Path], depth: int) -> set[str]:
    """Return the names of the folders among which the `files` first divide, below their first
    `depth` parts. So a folder that has them all, as in Training/images/blight, is passed over.
    """
    paths = {file.parts[depth:-1] for file in files}
    while len(names := {path[0] for path in paths if path}) == 1:
        paths = {path[1:] for path in paths}
    return {unicodedata.normalize("NFC", name) for name in names}


def _key(name: str) -> str:
    """Normalize a name, so that 'Leaf spot' is 'leaf_spot'."""
    return "".join(filter(str.isalnum, name.casefold())) or name


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(names[:MAX_NAMED]) + more
