"""Counts the unused files in a folder of pictures, and tells the owner why and what to do.

The caller adds each file with a *reason*, one of the messages below.

A file's name may contain a patient's id. So `notes`, which go into logs and reports, have no names.
`with_names` and `reasons` have some, for the owner's terminal.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from gossipd.messages import Message, Remedy
from learner.data.messages import suffixed

FILE = "file"
FOLDER = "folder"
LINK = "link"
NOT_USED = "not used"
IN_PART = "read only in part"
NAMED = 3  # the number of example paths that are kept for each reason

HIDDEN = Message("hidden, or left by an operating system", "nothing to do")
BESIDE_CLASSES = Message(
    "pictures beside the class folders",
    Remedy(
        "move each into the folder of its class, or give --data a table with their file names and"
        " labels",
        page="move each into the folder of its class",
    ),
)
BESIDE_SPLIT_FOLDERS = Message(
    "pictures beside the folders for training and tests", "move them into one of these"
)
# Reasons for symbolic links. With OTHER_CLASS, the pictures are used where they were found first.
TWICE = Message("a link to pictures that are used already", "nothing to do")
OTHER_CLASS = Message(
    "a link to pictures of another class or part, where they count", "remove the wrong one"
)
LOOP = Message("a link to a folder that contains it", "remove the link")
BROKEN = Message("a link whose target is missing", "connect its drive, or remove the link")
FORBIDDEN = Message(
    "no permission to read",
    Remedy(
        "check the rights. Code that a job brings cannot follow a link into the daemon's own"
        " folders: move these pictures",
        page="check the rights",
    ),
)
NO_FILE = Message("a device or a pipe", "remove it")
UNKNOWN = Message(
    "not known as a picture", "if it is one, give it its ending, or save it as PNG or JPEG"
)
SCRIPT = "a training script (gossipd manual scripts)"
USE_SCRIPT = Remedy(f"read them with {SCRIPT}", page="they need a training script")
# Reasons for formats that only the owner's own training script can read, with their endings.
FOR_SCRIPTS = {
    Message(
        "volumes or whole slides",
        Remedy(
            f"save slices or tiles as PNG, or read them with {SCRIPT}",
            page="save slices or tiles as PNG",
        ),
    ): (".nii .nii.gz .nrrd .mha .mhd .mgz .mnc .svs .ndpi .mrxs .czi .nd2 .lif"),
    Message("arrays, such as volumes or the features of slides", USE_SCRIPT): (
        ".h5 .hdf5 .pt .pth .npy .npz .mat"
    ),
    Message("sound or other signals", USE_SCRIPT): (
        ".wav .flac .mp3 .ogg .opus .m4a .aac .aif .aiff .edf .hea"
    ),
}
# All reasons that follow from a file's ending.
BY_SUFFIX = {
    Message("raw camera files", "export them as JPEG or TIFF"): (
        ".dng .cr2 .cr3 .crw .nef .nrw .arw .raf .orf .rw2 .pef .srw .3fr .iiq .raw"
    ),
    Message("videos", "save the frames that matter as pictures"): (
        ".mp4 .mov .m4v .avi .mkv .webm .wmv .mpg .mpeg .mts .3gp"
    ),
    Message("PDF", "save its pages as pictures"): ".pdf",
    **FOR_SCRIPTS,
    Message("archives", "unpack them"): ".zip .7z .rar .tar .tgz .gz",
    Message("pictures in a format that is not read", "save them as PNG"): (
        ".svg .eps .psd .xcf .jxl .jp2 .j2k .tga .pbm .exr .ico"
    ),
    Message(
        "texts and tables", "nothing to do"
    ): ".txt .md .csv .tsv .json .xml .xmp .aae .xlsx .docx .toml",
}


class LeftOut:
    """Counts of the files, folders and symbolic links that are not used, by the reason."""

    def __init__(self) -> None:
        # The number of paths, and the first few, by (what, verdict, reason) as in `add`.
        self._counts = Counter[tuple[str, str, Message]]()
        self._first: dict[tuple[str, str, Message], list[Path]] = {}

    def add(
        self, path: Path, reason: Message, *, what: str = FILE, verdict: str = NOT_USED
    ) -> None:
        """Count a path. `what` is FILE, FOLDER or LINK, and `verdict` is NOT_USED or IN_PART."""
        key = what, verdict, reason
        self._counts[key] += 1
        if self._counts[key] <= NAMED:
            self._first.setdefault(key, []).append(path)

    def notes(self) -> list[Message]:
        """A sentence for each reason, the most frequent first."""
        return [
            reason.prefixed(f"{count:,} {what}{'s are' if count > 1 else ' is'} {verdict}: ")
            for (what, verdict, reason), count in self._counts.most_common()
        ]

    def with_names(self, folder: Path) -> list[Message]:
        """Return the notes, each with example paths relative to `folder`."""
        lines = []
        for note, (key, _) in zip(self.notes(), self._counts.most_common(), strict=True):
            lines.append(suffixed(note, f" ({self._names(key, folder)})"))
        return lines

    def reasons(self, folder: Path) -> Iterator[tuple[str, str, Message, int]]:
        """Like `with_names`, for a caller that words the lines itself. Yield (what, verdict, the
        reason with example paths, count).
        """
        for key, count in self._counts.most_common():
            what, verdict, reason = key
            yield what, verdict, suffixed(reason, f" ({self._names(key, folder)})"), count

    def _names(self, key: tuple[str, str, Message], folder: Path) -> str:
        names = [path.relative_to(folder).as_posix() for path in self._first[key]]
        if self._counts[key] > NAMED:
            names.append("…")
        return ", ".join(names)


def by_suffix(file: Path) -> Message:
    """Why a file without the ending of a picture is not used."""
    name = file.name.lower()
    matching = (
        why for why, suffixes in BY_SUFFIX.items() if name.endswith(tuple(suffixes.split()))
    )
    return next(matching, UNKNOWN)
