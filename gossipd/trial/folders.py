"""The mirrors of one comparison, and the notes that tell the user which files were written.

The comparison's temporary folder has:
- WAY-N/ownerK: the mirror of owner K in the N-th run of a way, such as gossipd-1/owner0;
- PREPARED: what the first script has downloaded or computed for all owners;
- ORIGINALS_FOLDER: copies of the user's files that scripts have changed (`originals`);
- SHARED_FOLDER: the copies of large files that all owners use together (`changes`).
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path

from gossipd.quantities import data_size
from gossipd.system.files import remove_tree
from gossipd.trial.changes import SHARED_FOLDER, Change, before_change, written_shared_copies
from gossipd.trial.mirror import MAX_ENTRIES, SMALL_BYTES, Mirror, files_in, stamp_of
from gossipd.trial.originals import ORIGINALS_FOLDER, Originals, changed_files, is_compiler_cache
from gossipd.trial.writes import CLOCK_TICK_S, DELETIONS_LOG, logged_paths

PREPARED = "prepared"
MAX_NAMED = 5  # the most files that a note names
MAX_WATCHED = 100_000  # overflow rule: in a larger folder, the deepest files are not compared
VERSION_CONTROL = (".git", ".hg", ".svn")
# A folder with one of these files is a virtual environment, or a cache (bford.info/cachedir).
TOOL_MARKERS = ("pyvenv.cfg", "CACHEDIR.TAG")
MIRRORS = "*-*/owner*"  # the pattern of the mirrors' roots
# Where some writes cannot be seen, so much of the user's folder is copied beforehand. That takes
# a few seconds.
MAX_PRECAUTION_BYTES = 2 << 30
NO_LINKS = (
    "this system allows no symbolic links here, so all owners and ways run in your folder, and"
    " may overwrite your files or resume from each other's. On Windows, switch on Developer Mode,"
    " and set TEMP to a folder on this drive"
)


class Mirrors:
    """Makes the mirrors for the runs of one script, in `root`. Methods raise OSError."""

    def __init__(self, root: Path, directory: Path, script: Path) -> None:
        """`directory` is the script's working directory."""
        self._root = root
        self._run_counts = Counter[str]()
        self._run_folder = root
        self.directory = directory.resolve()
        self.script = script.resolve()
        began_at = time.time() - CLOCK_TICK_S  # files that are older than this are the user's
        self.originals = Originals(root / ORIGINALS_FOLDER, self.directory, began_at)
        self._prepared = Mirror(root / PREPARED)
        self._prepared_paths: list[Path] | None = None  # None until the first script has attached

    def begin_run(self, name: str) -> None:
        """Put the next mirrors into a new folder for the way with this name."""
        self._run_counts[name] += 1
        self._run_folder = self._root / f"{name}-{self._run_counts[name]}"

    def add(self, owner: int) -> Mirror:
        """Make an owner's mirror. Several threads may call this."""
        mirror = Mirror(self._run_folder / f"owner{owner}")
        mirror.add_folder(self.directory)
        mirror.add_folder(self.script if self.script.is_dir() else self.script.parent)
        # `detach` replaces the linked folders above each prepared file by real ones, so that
        # nothing is added to the user's folders.
        for path in self._prepared_paths or ():
            mirror.detach(mirror.place_of(path).parent)
            if not os.path.lexists(mirror.place_of(path)):
                mirror.add(self._prepared.place_of(path), mirror.place_of(path))
        return mirror

    def share_downloads(self, first: Mirror, *, until: float) -> None:
        """Give all later owners the large files and folders that the first owner has created.

        Otherwise each would download its data again. They also get the small files beside these,
        such as an index. What has changed after the Unix time `until` may depend on the first
        owner's part, and is not shared."""
        if self._prepared_paths is not None:
            return
        self._prepared_paths = []
        early_entries = [
            entry
            for entry in first.new_entries()
            if all(file.stat().st_ctime < until - CLOCK_TICK_S for file in files_in(entry))
        ]
        large = {entry for entry in early_entries if _size_of(files_in(entry)) > SMALL_BYTES}
        data_folders = {entry.parent for entry in large}
        for entry in early_entries:
            original = first.original_of(entry)
            # A small new folder in the working directory is taken for a folder of results, which
            # each owner's script must be able to create itself.
            is_for_results = entry.is_dir() and original.parent == self.directory
            is_beside_large = entry.parent in data_folders and bool(files_in(entry))
            is_shared = entry in large or (is_beside_large and not is_for_results)
            if not is_shared:
                continue
            self._prepared_paths.append(original)
            prepared_place = self._prepared.place_of(original)
            prepared_place.parent.mkdir(parents=True, exist_ok=True)
            if entry in large:  # move it, and mirror it back for the first owner
                entry.rename(prepared_place)
                first.add(prepared_place, entry)
            elif entry.is_dir():
                shutil.copytree(entry, prepared_place, symlinks=True)
            else:  # not moved, because it may be a log that is still open
                shutil.copy2(entry, prepared_place)

    def prune(self, mirror: Mirror) -> None:
        """Keep only what an ended script has written."""
        mirror.prune(self._prepared)


class ComparisonFiles:
    """Gives a comparison its folder, and finds out afterwards what has become of the files."""

    def __init__(self) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="gossipd-compare-")).resolve()
        self._stamps_before = self._stamps()
        self.root = self._folder if self._can_link() else None  # None: no mirrors are possible
        time.sleep(CLOCK_TICK_S)  # so that a file that was written just now counts as the user's
        began_at = time.time()
        time.sleep(CLOCK_TICK_S)  # and one that a script writes does not
        self._originals = Originals(self._folder / ORIGINALS_FOLDER, Path.cwd().resolve(), began_at)

    def before_change(self, path: Path, change: Change) -> None:
        """Prepare for a change by any process of the comparison. Raises OSError."""
        mirror = None
        if path.is_relative_to(self._folder):
            top = Path(*path.relative_to(self._folder).parts[:2])
            if not top.match(MIRRORS):
                return
            mirror = Mirror(self._folder / top)
        before_change(path, change, mirror, self._originals)

    def keep_copies(self) -> str:
        """Copy the user's files now, because their changes cannot be seen in time. Returns a
        warning if some are too large for that, and otherwise ''.

        The small files of a very large folder are taken for a data set, and get no copy.
        """
        sizes = {file: stamp[0] for file, stamp in self._stamps_before.items() if stamp}
        entries = Counter(file.parent for file in sizes)
        room_bytes = min(MAX_PRECAUTION_BYTES, shutil.disk_usage(self._folder).free // 2)
        left_out = []
        for file in sorted(sizes, key=sizes.__getitem__):
            if sizes[file] <= SMALL_BYTES and entries[file.parent] > MAX_ENTRIES:
                continue
            room_bytes -= sizes[file]
            if room_bytes < 0:
                left_out.append(file)
                continue
            try:
                self._originals.keep(file.resolve())
            except OSError:
                left_out.append(file)
        if not left_out:
            return ""
        return (
            f"gossipd could keep no copy of {_names_of(left_out)}. On this system, it does not see"
            " when compiled code other than torch.save writes a file. If your script overwrites"
            " one of these in that way, press Ctrl-C and move it away"
        )

    def _can_link(self) -> bool:
        """Whether symbolic links work, and the folder is on the working directory's drive."""
        link = self._folder / "link"
        with contextlib.suppress(OSError):
            link.symlink_to(Path.cwd(), target_is_directory=True)
            works = link.is_symlink() and link.anchor == Path.cwd().anchor
            link.unlink()
            return works
        return False

    def end(self) -> list[str]:
        """Delete the folder unless it has written files, and return the notes for the user."""
        notes = [] if self.root else [NO_LINKS]
        prepared = Mirror(self._folder / PREPARED)
        for root in self._folder.glob(MIRRORS):  # an interrupted run has not been pruned
            Mirror(root).prune(prepared)
        if shared := set(written_shared_copies(self._folder / SHARED_FOLDER)):
            names = _names_of(
                [
                    prepared.original_of(file) if file.is_relative_to(prepared.root) else file
                    for file in shared
                ]
            )
            notes.append(
                f"a script has written into a copy of {names} that several owners may have shared,"
                " so they may have seen each other's values. Put gossipd.part()[0] into the name"
            )
        copies = dict(changed_files(self._folder / ORIGINALS_FOLDER))
        uncopied = self._originals.take_uncopied()
        if written := sorted(set(files_in(self._folder)) - set(copies.values())):
            example = min(
                written, key=lambda file: not file.is_relative_to(self._folder / "gossipd-1")
            )
            notes.append(
                f"each way and owner had its own copy of your folder. What they wrote"
                f" ({data_size(_size_of(written))}) is in {self._folder}, such as"
                f" {example.relative_to(self._folder)}"
            )
        elif not copies:
            remove_tree(self._folder, ignore_errors=True)
        if copies:
            notes.append(
                f"a script has changed or deleted {_names_of(copies)}, outside its copy of your"
                f" folder. What {'they' if len(copies) > 1 else 'it'} had before is kept in"
                f" {os.path.commonpath(list(copies.values()))}"
            )
        if uncopied:
            notes.append(
                f"a script has opened {_names_of(uncopied)} for writing, outside its copy of your"
                " folder. That was too large to keep a copy, so a change cannot be undone. Use a"
                ' relative path, or open it only for reading, as with mode="r"'
            )
        stamps_after = self._stamps()
        if changed := {path for path, _ in self._stamps_before.items() ^ stamps_after.items()}:
            note = f"these files of your folder have changed meanwhile: {_names_of(changed)}"
            earlier = changed & self._stamps_before.keys()
            if lost := [file for file in earlier if Path(os.path.realpath(file)) not in copies]:
                note += f"; gossipd has no earlier copy of {_names_of(lost)}"
            notes.append(note)
        return notes

    def _stamps(self) -> dict[Path, tuple[int, int] | None]:
        """Return the size and time of each file below the working directory. Version control,
        caches, virtual environments and this command's stdout and stderr are left out."""
        outputs = [os.fstat(descriptor) for descriptor in (1, 2)]
        stamps: dict[Path, tuple[int, int] | None] = {}
        folders = [Path.cwd()]
        for folder in folders:  # breadth first: the list grows in the loop
            if len(stamps) > MAX_WATCHED:
                break
            _, subfolders, files = next(os.walk(folder), ("", [], []))
            if any(marker in files for marker in TOOL_MARKERS) and folder != folders[0]:
                continue
            of_user = [
                folder / name
                for name in sorted(subfolders)
                if name not in VERSION_CONTROL and not is_compiler_cache(name)
            ]
            folders += [path for path in of_user if path != self._folder and not _is_loop(path)]
            for file in (folder / name for name in files):
                with contextlib.suppress(OSError):
                    if not any(os.path.samestat(file.stat(), output) for output in outputs):
                        stamps[file] = stamp_of(file)
        return stamps


def shared_files_note(logs: Iterable[Path]) -> str:
    """Name the files that several scripts have written, from their logs (`writes`); '' for none."""
    counts = Counter(path for log in logs for path in logged_paths(log))
    paths = [path for path, scripts in counts.items() if scripts > 1]
    shared = [
        path
        for path in paths
        if os.path.isfile(path) and path.stat().st_size and not _is_in_tool_folder(path)
    ]
    if not shared:
        return ""
    return (
        f"several scripts have written {_names_of(shared)}, so one may overwrite or resume from"
        " another's. Put gossipd.part()[0] into the name; --compare keeps relative paths apart"
    )


def deleted_files_note(logs: Iterable[Path]) -> str:
    """Name what scripts have deleted outside their mirrors, from the same logs; '' for nothing."""
    paths = {path for log in logs for path in logged_paths(log.with_name(DELETIONS_LOG))}
    deleted = [path for path in paths if not _is_in_tool_folder(path)]
    if not deleted:
        return ""
    return (
        f"a script has deleted {_names_of(deleted)}, outside its copy of your folder."
        " --compare protects only relative paths"
    )


def _is_in_tool_folder(path: Path) -> bool:
    """Whether a file is in a cache, or in a hidden folder of the home directory. All scripts share
    these on purpose, as for downloads.
    """
    folders = _shortened(path).parent.parts
    if any(name == ".cache" or is_compiler_cache(name) for name in folders):
        return True
    home = Path(os.path.expanduser("~"))
    return any(
        folder.parent == home and folder.name.startswith(".")
        for folder in path.parents
        if not Path.cwd().is_relative_to(folder)
    )


def _is_loop(folder: Path) -> bool:
    """Whether a folder is a link to a folder above it, so that a walk would never end."""
    return os.path.islink(folder) and any(
        parent.resolve().is_relative_to(folder.resolve()) for parent in folder.parents
    )


def _size_of(files: Iterable[Path]) -> int:
    return sum(file.stat().st_size for file in files)


def _shortened(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def _names_of(paths: Collection[Path]) -> str:
    names = ", ".join(sorted(str(_shortened(path)) for path in paths)[:MAX_NAMED])
    return f"{names} and {len(paths) - MAX_NAMED} more" if len(paths) > MAX_NAMED else names
