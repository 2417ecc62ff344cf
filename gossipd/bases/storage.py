"""Stores bases in a folder (`bases_dir`), each in a sub-folder that is named by its pin's digest.

A peer uses `<data dir>/bases`; programs without a daemon use the user's cache, `user_bases_dir()`.

Rules kept here:
- a base's folder appears atomically, after all its files have been checked against the pin;
- that folder has only the pin and copies of the pinned files, so no other file can change the
  model;
- only `take` contacts the hub, and only if `may_download` is true.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import hashlib
import json
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from gossipd.bases import hub
from gossipd.bases.pin import Base, BaseError, File
from gossipd.system import files
from gossipd.system.folders import cache_folder
from gossipd.system.names import inside

BASES = "bases"  # in a data directory
PIN_FILE = "gossipd-pin.json"
FOLDERS_VARIABLE = "GOSSIPD_BASES"  # more folders to look in, separated as in PATH
ABANDONED_S = 86_400  # after this time, the temporary copies of a killed process are deleted

Say = Callable[[str], None]


class NotFound(BaseError):
    """The files of a base are in none of the places that may be used."""


def folder_of(bases_dir: Path, base: Base) -> Path:
    """Return the folder that a base has once it is complete."""
    return bases_dir / base.digest


def partial_of(bases_dir: Path, base: Base) -> Path:
    """Return the path at which a daemon collects files from other peers, until `finish`."""
    return bases_dir / f"{base.digest}.partial"


def is_whole(bases_dir: Path, base: Base) -> bool:
    """Check whether all files of the base exist with the right sizes, without hashing them."""
    folder = folder_of(bases_dir, base)
    return all(_has_size(folder / file.name, file) for file in base.files)


def wrong_files(folder: Path, base: Base) -> list[File]:
    """List the base's files that are missing in a folder, or have other contents there."""
    return [file for file in base.files if not is_file(folder / file.name, file)]


def is_file(path: Path, file: File) -> bool:
    """Whether `path` has the bytes of a pinned file."""
    try:
        return _has_size(path, file) and sha256_of(path) == file.sha256
    except OSError:
        return False


def sha256_of(path: Path) -> str:
    """Return the SHA-256 of a file as hex digits. Raises OSError."""
    with path.open("rb") as file:
        digest = hashlib.sha256()
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def _has_size(path: Path, file: File) -> bool:
    try:
        return path.is_file() and path.stat().st_size == file.size
    except OSError:
        return False


def finish(bases_dir: Path, base: Base) -> Path:
    """Check the files in `partial_of`, move them to the base's final folder, and return that.

    If a file is wrong, it is deleted, and BaseError is raised. Other failures raise OSError.
    """
    partial = partial_of(bases_dir, base)
    if wrong := wrong_files(partial, base):
        for file in wrong:
            files.remove(partial / file.name)
        raise BaseError(f"{wrong[0].name} of {base.name} is not the file that the job pins")
    pinned = {partial / file.name for file in base.files}
    for path in [path for path in partial.rglob("*") if path.is_file() and path not in pinned]:
        files.remove(path)
    return _publish(partial, bases_dir, base)


def _publish(checked: Path, bases_dir: Path, base: Base) -> Path:
    """Add the pin to the folder `checked`, and rename that folder to the base's final folder."""
    folder = folder_of(bases_dir, base)
    (checked / PIN_FILE).write_text(json.dumps(base.as_table(), indent=1), encoding="utf-8")
    if folder.exists() and wrong_files(folder, base):
        files.remove_tree(folder)
    try:
        files.replace(checked, folder)
    except OSError:
        if not is_whole(bases_dir, base):  # if it is complete, another process was faster
            raise
        files.remove_tree(checked)
    return folder


def take(
    bases_dir: Path,
    base: Base,
    sources: Iterable[Path] = (),
    *,
    may_download: bool = False,
    say: Say | None = None,
) -> Path:
    """Put a base into `bases_dir`, and return its folder. Raises NotFound, OSError.

    Each file is taken from the first of these places that has it:
    - `sources`, each of which is the base's folder, a folder of such folders, or a data directory;
    - the folders in $GOSSIPD_BASES, this user's bases, and Hugging Face's cache;
    - the hub, if `may_download` is true. `say` is called with a message before the download.
    """
    if not wrong_files(folder := folder_of(bases_dir, base), base):
        return folder
    sources = [*sources]
    places = [folder, *_places(base, sources)]  # a damaged `folder` may still have good files
    paths: dict[File, Path] = {}
    for file in base.files:
        for place in places:
            if is_file(place / file.name, file):
                paths[file] = place / file.name
                break
    if lacking := [file for file in base.files if file not in paths]:
        paths |= _download(base, lacking, sources, may_download, say)
    # Check the sizes first. Copying a download that is too large could get this process killed,
    # which would leave the partial copy behind.
    _refuse([file for file, path in paths.items() if not _has_size(path, file)], paths, base)
    with _staging_folder(bases_dir) as copies:
        for file, path in paths.items():
            (copies / file.name).parent.mkdir(exist_ok=True)
            shutil.copyfile(path, copies / file.name)
        _refuse(wrong_files(copies, base), paths, base)
        folder = _publish(copies, bases_dir, base)
    # The files that a daemon has collected from other peers are no longer needed.
    files.remove_tree(partial_of(bases_dir, base), ignore_errors=True)
    return folder


def _refuse(wrong: list[File], paths: dict[File, Path], base: Base) -> None:
    if wrong:
        raise NotFound(
            f"{paths[wrong[0]]} is not the pinned file of {base.name}: its SHA-256 differs."
            " Delete it and try again, or copy the base from a peer of the job"
        )


def _download(
    base: Base,
    lacking: list[File],
    sources: list[Path],
    may_download: bool,
    say: Say | None,
) -> dict[File, Path]:
    """Download the `lacking` files, and return their paths. Raises NotFound, with advice, if that
    is impossible. Only a base with a `revision` is on the hub.
    """
    reason = "may not be downloaded" if base.revision else f"is from {base.origin}"
    cause = None
    if may_download and base.revision:
        try:
            hub.listing(base.name, base.revision, say=say)  # fails in seconds, unlike a download
            if say is not None:
                say(f"downloading the base {base} from {hub.address()}")
            return {
                file: hub.download(base.name, base.revision, file.name, say=say) for file in lacking
            }
        except BaseError as error:
            reason = f"cannot be downloaded ({error})"
            cause = error
    # If a source has a file with a lacking file's name, its contents must be wrong. Say so.
    mismatches = [
        f"{source / file.name} is not the pinned file. "
        for source in sources
        for file in lacking
        if os.path.exists(source / file.name)
    ]
    advice = (
        f"Each user needs their own access: {base.way_through_gate}"
        if base.gated
        else f"Each peer of the job has it in its data directory, as {BASES}/{base.digest}: copy"
        " that folder here"
    )
    raise NotFound(
        f"the base {base} is not on this machine, and {reason}. {''.join(mismatches[:1])}{advice}"
    ) from cause


def _places(base: Base, sources: list[Path]) -> Iterator[Path]:
    """The folders that may have files of the base, the most likely ones first."""
    named = [Path(path) for path in os.environ.get(FOLDERS_VARIABLE, "").split(os.pathsep) if path]
    for source in (*sources, *named):
        source = source.expanduser()
        yield from (source, source / base.digest, source / BASES / base.digest)
        for name in (base.name, base.name.rpartition("/")[2]):  # OWNER/MODEL, and MODEL
            with contextlib.suppress(ValueError):  # a name such as "D:" is not valid on this system
                yield inside(source, name)
        yield from hub.snapshots(base.name, source)  # it may be a copy of Hugging Face's cache
    yield folder_of(user_bases_dir(), base)
    yield from hub.snapshots(base.name)


@contextlib.contextmanager
def _staging_folder(bases_dir: Path) -> Iterator[Path]:
    """Yield an empty temporary folder in `bases_dir`. Each call gets its own, because other
    processes may be copying the same base.
    """
    bases_dir.mkdir(parents=True, exist_ok=True)
    for old in bases_dir.glob(".taking-*"):
        with contextlib.suppress(OSError):
            if time.time() - old.stat().st_mtime > ABANDONED_S:
                files.remove_tree(old)
    with tempfile.TemporaryDirectory(prefix=".taking-", dir=bases_dir) as outer:
        (inner := Path(outer, "base")).mkdir()  # unlike `outer`, it has the usual permissions
        yield inner


def user_bases_dir() -> Path:
    return cache_folder() / BASES


def find(
    base: Base,
    bases_dirs: Iterable[Path] = (),
    may_download: bool = False,
    *,
    say: Say | None = None,
) -> Path:
    """Return the checked folder of a base, for a program without a daemon. Raises NotFound,
    OSError.

    If the base is not stored in one of the `bases_dirs`, `take` copies it into the user's cache,
    with `bases_dirs` as its sources.
    """
    bases_dirs = [*bases_dirs]
    # An entry of `bases_dirs` may also be the base's own folder, such as an earlier call's result.
    folders = [
        place if place.name == base.digest else folder_of(place, base) for place in bases_dirs
    ]
    for folder in (*folders, folder_of(user_bases_dir(), base)):
        if not wrong_files(folder, base) and _has_nothing_else(folder, base):
            return folder
    try:
        user_bases_dir().mkdir(parents=True, exist_ok=True)
        files.check_writable(user_bases_dir())
        writable_dir = user_bases_dir()
    except OSError:  # a service without a home
        writable_dir = _temporary_bases_dir()
    return take(writable_dir, base, bases_dirs, may_download=may_download, say=say)


def _has_nothing_else(folder: Path, base: Base) -> bool:
    present_names = {
        path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()
    }
    return present_names == {PIN_FILE, *(file.name for file in base.files)}


@functools.cache
def _temporary_bases_dir() -> Path:
    bases_dir = Path(tempfile.mkdtemp(prefix="gossipd-bases-"))
    atexit.register(shutil.rmtree, bases_dir, ignore_errors=True)
    return bases_dir


def pin_in(folder: Path) -> Base | None:
    """The pin in the folder of a stored base, or in a copy of it. Raises BaseError."""
    try:
        return Base.read(json.loads((folder / PIN_FILE).read_bytes()))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, RecursionError) as error:
        raise BaseError(f"{folder / PIN_FILE} is damaged ({error}); delete it") from error
