"""Reads each kind of source: built-in data, .npz files, tables, folders and the owner's code.

`loading` calls `read`, and then holds some samples out. That split must keep each group together,
and must recognize a sample after the data have changed. So a source may also give `Records`: the
digests of each sample and of its group.

Rules kept here:
- no function here chooses samples to hold out, but a source's own test set is passed on;
- nothing is downloaded unless the job allows it;
- nothing is unpickled but CIFAR-10's files, after torchvision has checked their MD5 sums;
- a missing path, an empty class or an unreadable file raises LearnerError with advice.
"""

from __future__ import annotations

import functools
import importlib.util
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy
import torch

from gossipd.inputs.columns import picture_columns
from gossipd.inputs.limits import MAX_MOON_PEERS, MAX_MOON_SAMPLES
from gossipd.inputs.preparation import UNNAMED, WHOLE
from gossipd.messages import Message, Remedy
from learner import imports
from learner.data.disk import archives, brightness, folders, masks
from learner.data.disk.encoding import Encoding
from learner.data.disk.picture_groups import proposal
from learner.data.disk.processes import InProcesses, call_factory
from learner.data.disk.readers import FromDataset, Inputs, Mapped, Reader, select
from learner.data.held_out import of_sources
from learner.data.held_out.records import Records
from learner.errors import LearnerError
from learner.job import reasons, references
from learner.job import settings as job
from learner.job.columns import OwnTable
from learner.job.data_sources import OWN, TORCHVISION, check_source

NO_DATA = Message(
    "the job trains on each peer's own data, and this peer has none",
    Remedy(
        "start it with --data FILE (gossipd data check FILE shows what the model will see)",
        page="choose a file",
        field="upload",
    ),
    page="the study trains on each site's own data, and this site has none",
)
NEEDS_TABLE = Message(
    "the job is for tables (data.columns)",
    Remedy(
        "start this peer with --data FILE, a text file, workbook or another table",
        page="choose a text file, workbook or another table",
        field="upload",
    ),
    page="the study is for tables",
)
# For each of torchvision's data sets: its class, and the mean and deviation that normalise its
# pixels. CIFAR-10 has round values, because one pair serves all three channels.
PICTURE_SETS = {
    "mnist": ("MNIST", 0.1307, 0.3081),
    "fashion-mnist": ("FashionMNIST", 0.2860, 0.3530),
    "cifar10": ("CIFAR10", 0.5, 0.25),
}


@dataclass(frozen=True, slots=True)
class Raw:
    """The samples as a source gives them, before they are checked and split.

    x and y are arrays, tensors or readers. Without test samples, a fraction of them is held out.
    """

    x: Any
    y: Any
    x_test: Any = None
    y_test: Any = None
    # A fraction to hold out in every job, with a fixed seed; None for the job's `data.holdout`.
    holdout: float | None = None
    names: tuple[str, ...] = ()  # The names of the classes.
    inputs: tuple[str, ...] = ()  # The names of the inputs, if the job does not have them.
    notes: tuple[Message | str, ...] = ()
    look: folders.Look | None = None  # For pictures: the size, colours and white of the inputs.
    # The mean and the deviation with which pixels from 0 to 1 were normalised.
    normal: tuple[float, float] | None = None
    depends_on_preparation: bool = False  # Versions 1 and 2 would give different inputs.
    has_converted_colours: bool = False  # Versions 2 and 3 would give different inputs.
    # Digests that identify the samples and the test samples, if x alone does not.
    records: tuple[Records, ...] = ()
    # The group ids of the samples and of the test samples, as the source gives them.
    groups: tuple[Any, Any] = (None, None)
    # For a table: the rows in which each column is empty.
    empty: Mapping[str, Any] = field(default_factory=dict)
    rows_without_target: int = 0
    misread: LearnerError | None = None  # See `Dataset.misread`.


def read(
    source: str,
    data: job.Data,
    data_dir: str,
    seed: int = 0,
    own: OwnTable | None = None,
    *,
    identify: bool = False,
    encoding: Encoding | None = None,
) -> Raw:
    """Read the arrays of `source` (see `job.Data.source`). Raises LearnerError.

    `seed` is for the random transforms of a torch Dataset. If `identify` is true, a Dataset may be
    read whole, to hash its samples. `encoding` applies the job's base to a folder or a table.
    """
    kind, _, path = source.partition(":")
    preparation = data.preparation or UNNAMED
    # OWN is a placeholder for the file that each owner names, so this owner has named none.
    if source == OWN:
        raise LearnerError("data", NO_DATA, reasons.NO_DATA)
    # The kind "csv" stands for tables of every format.
    if data.columns and kind != "csv":
        raise LearnerError("data", NEEDS_TABLE, reasons.NO_DATA)
    if source == "digits":
        return _digits()
    if source == "two-moons":
        return _two_moons(data.options)
    if source in TORCHVISION:
        return _torchvision(source, data_dir, download=data.download)
    if kind == "npz":
        return _npz(Path(path).expanduser(), preparation)
    if kind == "csv":
        return _table(path, data, own or OwnTable(), encoding)
    if kind == "folder":
        return _folder(Path(path).expanduser(), data, own or OwnTable(), encoding)
    if references.is_code_reference(source):
        return _code(source, data.options, seed, preparation, identify=identify)
    raise LearnerError("data", check_source(source) or f"{source!r} is no data source")


def _folder(path: Path, data: job.Data, own: OwnTable, encoding: Encoding | None) -> Raw:
    look = folders.Look.of(data)
    # The owner's folders may have other names than the job's classes.
    renamed = own.classes_by_folder(data.classes)
    folder = folders.read(path, data.classes, look, decode=encoding is None, renamed=renamed)
    files = [file for file_set in folder.files for file in file_set.paths]
    if look.preparation >= WHOLE and (
        why := masks.in_folder(path, files, [*data.classes, *renamed])
    ):
        raise LearnerError("data", why.prefixed(f"{path}: "))
    brightness.refuse_unlike(files, data, own)
    # Both lists are [training, test]. `inputs` is what the model sees. `identifying` is what is
    # hashed to recognize a picture again. They differ only if a base encodes the pictures.
    inputs = identifying = [folder.x, folder.x_test]
    if encoding is not None:
        inputs, identifying = _encoded(folder.files, look, encoding)
    raw = Raw(inputs[0], folder.y, inputs[1], folder.y_test, names=folder.names, look=look)
    groups = folders.groups_in(folder.files, data.groups)
    notes = [*folder.notes, *groups.notes]
    # Warn if the paths seem to contain ids of persons, but the job does not group by them. One
    # person's pictures could then be in both the training and the held-out samples.
    if not data.groups and (likely := proposal(folder.files[0].by_class())):
        finding = f"{likely}; then the held-out figures are too good"
        notes.append(Message(f"{finding} without data.{likely.setting}", page=finding))
    return replace(
        raw,
        depends_on_preparation=folder.depends_on_preparation,
        has_converted_colours=folder.has_converted_colours,
        records=of_sources.of_pictures(
            [x for x in identifying if x is not None], folder.files, groups
        ),
        notes=tuple(notes),
    )


def _encoded(
    file_sets: Sequence[folders.Files], look: folders.Look, encoding: Encoding
) -> tuple[list[Inputs | None], list[Inputs | None]]:
    """Return the inputs of the training and the test images, and the values that identify them.
    Features cannot identify an image, because their last digits differ between machines."""
    x, pixel_hashes = encoding.pictures(
        [file for file_set in file_sets for file in file_set.paths], look
    )
    identifying = x if pixel_hashes is None else torch.from_numpy(pixel_hashes.view(numpy.int64))
    if len(file_sets) == 1:
        return [x, None], [identifying, None]
    indices_by_set = torch.split(
        torch.arange(x.shape[0]), [len(file_set.paths) for file_set in file_sets]
    )
    return (
        [select(x, indices) for indices in indices_by_set],
        [select(identifying, indices) for indices in indices_by_set],
    )


def _table(path: str, data: job.Data, own: OwnTable, encoding: Encoding | None) -> Raw:
    """Read a table: by the job's `data.columns`, or without these as plain numbers."""
    from learner.data.tables import source as tables  # imported here: pyarrow takes a moment

    if data.columns:
        table = tables.by_columns(path, data.columns, own, encoding, data)
    else:
        table = tables.of_numbers(path, data, own)
    x, y = (torch.from_numpy(array) for array in (table.x, table.y))
    raw = Raw(
        x, y, names=table.classes, inputs=table.inputs, notes=table.notes, misread=table.misread
    )
    if (converted := table.by_columns) is None:  # plain numbers give nothing more
        return raw
    if picture_columns(data.columns):  # some cells name the files of pictures
        raw = replace(raw, look=folders.Look.of(data))
    without_target = converted.rows_without_target
    return replace(
        raw, records=(converted.records,), empty=converted.empty, rows_without_target=without_target
    )


def _digits() -> Raw:
    """The 1,797 8x8 digits in scikit-learn (Alpaydin & Kaynak, UCI 1998).

    The same 360 are always held out, so that accuracies of different jobs can be compared.
    """
    table = _digits_table()
    pixels = table[:, :-1].reshape(-1, 1, 8, 8).astype(numpy.float32) / 16
    look = folders.Look(8, colours="grey")
    return Raw(pixels, table[:, -1].astype(numpy.int64), holdout=0.2, look=look)


def _two_moons(options: dict[str, Any]) -> Raw:
    """Generate two interleaved half circles for each of `peers` peers, one peer after the other, so
    that the partition `contiguous` gives each peer its own. They come from scikit-learn's
    make_moons, with the peer's number as `random_state`; the test set uses `test_seed`.
    """
    from sklearn.datasets import make_moons

    defaults = {"peers": 6, "samples": 128, "noise": 0.1, "test_samples": 20, "test_seed": 42}
    if unknown := options.keys() - defaults.keys():
        raise LearnerError(
            "data",
            Message(
                f"data.options: two-moons has no {', '.join(sorted(unknown))}",
                f"known: {', '.join(defaults)}",
            ),
        )
    parameters = {**defaults, **options}
    try:
        # A size may also be a pair: one for each half circle.
        per_peer, held_out = (
            numpy.array(parameters[key], float) for key in ("samples", "test_samples")
        )
        peers = int(parameters["peers"])
        count = abs(peers * per_peer).sum() + abs(held_out).sum()
        if peers > MAX_MOON_PEERS or count > MAX_MOON_SAMPLES:
            limit = f"{MAX_MOON_PEERS:,} peers and {MAX_MOON_SAMPLES:,} samples in all"
            raise ValueError(f"the limit is {limit}; ask for fewer")
        moons = [
            make_moons(parameters["samples"], noise=parameters["noise"], random_state=peer)
            for peer in range(parameters["peers"])
        ]
        x_test, y_test = make_moons(
            parameters["test_samples"],
            noise=parameters["noise"],
            random_state=parameters["test_seed"],
        )
    except (TypeError, ValueError, OverflowError) as error:
        raise LearnerError("data", f"data.options: two-moons cannot be made: {error}") from error
    x, y = (numpy.concatenate(column) for column in zip(*moons, strict=True))
    return Raw(x, y, x_test, y_test)


@functools.cache
def _digits_table() -> Any:
    """float64 [1797, 65]: 64 pixels and the label, as `sklearn.datasets.load_digits` reads it.

    Importing scikit-learn takes 1.7 s of CPU, so its data file is read directly if it is at its
    usual path.
    """
    spec = importlib.util.find_spec("sklearn")
    folders = list(spec.submodule_search_locations or []) if spec is not None else []
    for folder in folders:
        path = Path(folder) / "datasets" / "data" / "digits.csv.gz"
        if path.is_file():
            return numpy.loadtxt(path, delimiter=",")
    from sklearn.datasets import load_digits

    bunch = load_digits()
    return numpy.column_stack([bunch.data, bunch.target])


def _torchvision(source: str, data_dir: str, *, download: bool) -> Raw:
    class_name, mean, deviation = PICTURE_SETS[source]
    dataset_class = getattr(imports.torchvision().datasets, class_name)
    root = Path(data_dir or ".").expanduser()
    try:
        train = dataset_class(root, train=True, download=download)
        test = dataset_class(root, train=False, download=download)
    except Exception as error:
        folder = (root / TORCHVISION[source]).absolute()
        advice = "check the network, or" if download else "set data.download = true, or"
        raise LearnerError(
            "data",
            Message(
                f"{source} could not be read from {folder} ({error})",
                f"{advice} put its unpacked files there",
            ),
        ) from error
    is_grey = train.data.ndim == 3

    def normalised(pictures: Any) -> torch.Tensor:
        """Convert uint8 [n, h, w] or [n, h, w, 3] to float32 [n, channels, h, w]."""
        pixels = torch.as_tensor(pictures)
        pixels = pixels.unsqueeze(1) if is_grey else pixels.permute(0, 3, 1, 2).contiguous()
        return pixels.float().div_(255).sub_(mean).div_(deviation)

    return Raw(
        normalised(train.data),
        torch.as_tensor(train.targets),
        normalised(test.data),
        torch.as_tensor(test.targets),
        names=() if source == "mnist" else tuple(train.classes),  # a digit is its own name
        look=folders.Look(train.data.shape[1], colours="grey" if is_grey else "rgb"),
        normal=(mean, deviation),
    )


def _npz(path: Path, preparation: int) -> Raw:
    """Arrays x, y, and optionally x_test, y_test, groups, groups_test, and the names of the
    `columns` of x."""
    # A `Mapped` array is a reader that stays on the disk, and applies the preparation itself.
    arrays: dict[str, Any] = {
        name: array.prepared_by(preparation) if isinstance(array, Mapped) else array
        for name, array in archives.read(path).items()
    }
    inputs = tuple(map(str, arrays.pop("columns", ())))
    missing = {"x", "y"} - arrays.keys()
    if arrays.keys() & {"x_test", "y_test"}:
        missing |= {"x_test", "y_test"} - arrays.keys()
    if missing:
        present = ", ".join(sorted(arrays)) or "nothing"
        raise LearnerError(
            "data",
            f"{path}: there is no array {', '.join(sorted(missing))} in it (found: {present})",
        )
    raw = Raw(arrays["x"], arrays["y"], arrays.get("x_test"), arrays.get("y_test"), inputs=inputs)
    return replace(raw, groups=(arrays.get("groups"), arrays.get("groups_test")))


def _code(
    reference: str, options: dict[str, Any], seed: int, preparation: int, *, identify: bool
) -> Raw:
    """Call the owner's function that `reference` names ("package.module:factory"), and wrap its
    result. The function returns arrays, or one or two torch Datasets (training, test).
    """
    returned = call_factory(reference, options)
    datasets = returned if isinstance(returned, (tuple, list)) else (returned,)
    are_datasets = all(isinstance(dataset, torch.utils.data.Dataset) for dataset in datasets)
    if len(datasets) in (1, 2) and are_datasets:
        return _datasets(datasets, reference, options, seed, preparation, identify=identify)
    if not isinstance(returned, (tuple, list)) or len(returned) not in (2, 4):
        raise LearnerError(
            "data", f"{reference}() must return (x, y) or (x, y, x_test, y_test), or a torch"
            f" Dataset or two, not {returned!r:.80}",
        )  # fmt: skip
    names = tuple(map(str, getattr(returned[0], "columns", ())))  # of a pandas DataFrame
    return replace(Raw(*returned), inputs=names)


def _datasets(
    datasets: Sequence[Any],
    reference: str,
    options: dict[str, Any],
    seed: int,
    preparation: int,
    *,
    identify: bool,
) -> Raw:
    readers = [FromDataset(dataset, reference, seed, preparation) for dataset in datasets]
    # This becomes [x, y] or [x, y, x_test, y_test], the first fields of `Raw`.
    x_and_y: list[Any] = []
    for number, (dataset, reader) in enumerate(zip(datasets, readers, strict=True)):
        x: Reader = reader
        # With the attribute `workers`, a Dataset asks to be read by so many processes.
        if workers := getattr(dataset, "workers", 0):
            x = InProcesses(
                reference,
                options,
                number,
                seed=seed,
                workers=workers,
                shape=x.shape,
                preparation=preparation,
            )
        x_and_y += [x, reader.targets()]
    # Hash the samples only if the split needs that, because it may read the whole Dataset.
    pairs = zip(datasets, readers, strict=True) if identify else ()
    records_and_notes = [
        of_sources.of_dataset(dataset, reader, reference) for dataset, reader in pairs
    ]
    # The added None gives a second entry if there is no test Dataset.
    groups = [getattr(dataset, "groups", None) for dataset in (*datasets, None)]
    return replace(
        Raw(*x_and_y),
        depends_on_preparation=readers[0].has_channels_last,
        records=tuple(records for records, _ in records_and_notes),
        notes=records_and_notes[0][1] if records_and_notes else (),
        groups=(groups[0], groups[1]),
    )
