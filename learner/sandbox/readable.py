"""Finds the files that a confined process must read: system software, modules, and data.

*Secrets* are folders that must stay unreadable, also inside a readable folder. Those with a peer's
keys are an example.

Rules kept here:
- Python finds the same packages as without the sandbox. But people also keep private files in the
  working directory, and in the source folder of an editable installation. So in these folders only
  the modules are readable. The names of the other files are visible, because an import lists the
  folder;
- a symbolic link in a data folder makes its target readable, unless the target is a secret or
  contains the link.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from learner.sandbox.landlock import LIST, READ

# What Python, PyTorch and graphics drivers read of a Linux system.
SYSTEM = (
    "/usr", "/lib", "/lib32", "/lib64", "/bin", "/sbin", "/sys", "/proc/self", "/proc/cpuinfo",
    "/proc/meminfo", "/proc/stat", "/proc/sys", "/proc/driver", "/proc/devices", "/proc/version",
    "/proc/filesystems", "/proc/loadavg", "/etc/ld.so.cache", "/etc/ld.so.conf",
    "/etc/ld.so.conf.d", "/etc/alternatives", "/etc/localtime", "/etc/passwd", "/etc/group",
    "/etc/nsswitch.conf", "/etc/os-release", "/etc/OpenCL", "/etc/vulkan", "/etc/fonts",
    "/opt/rocm", "/opt/cuda",
)  # fmt: skip
# The folders of a Python installation (`sys.prefix`) that are readable.
PREFIX_FOLDERS = ("bin", "lib", "lib64", "libexec", "include")
PACKAGE_FOLDERS = ("site-packages", "dist-packages")
MODULE_SUFFIXES = (".py", ".pyc", ".so")
# Folders with these suffixes have an installed package's metadata or libraries.
PACKAGE_DATA_SUFFIXES = (".dist-info", ".egg-info", ".libs")
# The folder with gossipd's PACKAGES: site-packages, or a clone of its repository.
CLONE = Path(__file__).resolve().parents[2]
PACKAGES = ("gossipd", "gossipd_study", "learner", "overlay", "daemon", "cli")


def rules(data: Sequence[str], secrets: Sequence[str]) -> Iterator[tuple[str, int]]:
    """Yield each path that this process may read or list, with its Landlock rights.

    A path inside the `secrets` is readable if it is named, as in `data`, but not if it is merely
    discovered through a symbolic link or a search for modules.
    """
    closed = tuple(_as_folder(os.path.realpath(secret)) for secret in secrets)
    named: list[str | Path] = [*SYSTEM, *_installation(), *_libraries(), *data]
    discovered = list(_link_targets(data))
    for entry in map(Path, sys.path):
        if is_for_code_alone(entry):
            named.append(entry)
        else:
            yield str(entry), LIST
            discovered += map(os.path.realpath, _modules(entry))
    outside_secrets = (path for path in discovered if not _as_folder(path).startswith(closed))
    for path in dict.fromkeys([*map(os.path.realpath, named), *outside_secrets]):
        yield from _rules_without_secrets(closed, path)


def search_path() -> list[str]:
    """Return the entries of PYTHONPATH, without empty ones.

    To Python, an empty entry means the working directory. But it is usually an accident:
    `PYTHONPATH=$PYTHONPATH:/code` leaves one behind.
    """
    return [entry for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]


def is_for_code_alone(entry: Path) -> bool:
    """Return whether this entry of `sys.path` counts as only code, so that all of it may be read.

    That holds for an archive, the standard library, and a folder of installed packages. It also
    holds for an absolute path in PYTHONPATH, except for gossipd's source folder.
    """
    if entry.name in PACKAGE_FOLDERS or entry == Path(os.__file__).parent or not entry.is_dir():
        return True
    is_named = entry in {Path(os.path.normpath(named)) for named in search_path()}
    return is_named and entry.is_absolute() and entry.resolve() != CLONE


def _installation() -> Iterator[Path]:
    """Yield the paths of Python itself, of gossipd, and of other packages that setuptools has
    installed as editable.
    """
    yield Path(sys.executable)  # it may be a link that leads out of the prefixes
    for prefix in map(Path, (sys.prefix, sys.base_prefix, sys.base_exec_prefix)):
        if (prefix / "conda-meta").is_dir():  # a conda environment
            yield prefix
        # Outside conda, the prefix is not readable as a whole. It can be ~/.local, or a project's
        # folder after `python -m venv .`, and so have private files.
        yield from (prefix / name for name in (*PREFIX_FOLDERS, "pyvenv.cfg"))
    yield from (CLONE / name for name in PACKAGES)
    # For an editable package, setuptools loads a module whose MAPPING has the source paths.
    for name, finder in list(sys.modules.items()):
        if name.startswith("__editable__"):
            for path in getattr(finder, "MAPPING", {}).values():
                yield from (Path(path), Path(f"{path}.py"))


def _libraries() -> Iterator[Path]:
    """Yield the shared libraries in LD_LIBRARY_PATH, through which clusters provide CUDA."""
    for folder in os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep):
        if os.path.isabs(folder):
            yield from (path for path in _entries(Path(folder)) if ".so" in path.suffixes)


def _modules(folder: Path, depth: int = 1) -> Iterator[Path]:
    """Yield the modules and packages that can be imported from a folder. Subfolders without
    `__init__.py` (namespace packages) are searched down to `depth` levels.
    """
    for path in _entries(folder):
        if path.suffix in (*MODULE_SUFFIXES, *PACKAGE_DATA_SUFFIXES) or os.path.isfile(
            path / "__init__.py"
        ):
            yield path
        elif depth and path.name.isidentifier():
            yield from _modules(path, depth - 1)


def _link_targets(data: Iterable[str]) -> Iterator[str]:
    """Yield the real targets of all symbolic links below the `data` folders, and below those
    targets.

    There may be a million symbolic links. So each parent folder is resolved only once, and
    `pathlib` is not used, because it is too slow.
    """
    real_folder = functools.cache(os.path.realpath)
    waiting = [os.path.realpath(path) for path in data]
    seen = set(waiting)
    while waiting:
        folder = waiting.pop()
        try:
            with os.scandir(folder) as entries:
                inner = [entry for entry in entries if entry.is_symlink() or entry.is_dir()]
            paths = [os.readlink(entry) if entry.is_symlink() else entry.name for entry in inner]
        except OSError:
            continue  # this is a file, or it is not readable, which the data's reader reports
        for entry, path in zip(inner, paths, strict=True):
            # Only the parent needs resolving, unless the last name is special or a further link.
            parent, name = os.path.split(os.path.join(folder, path))
            target = os.path.join(real_folder(parent), name)
            if name in ("", ".", "..") or os.path.islink(target):
                target = os.path.realpath(target)
            # A target that contains its link, such as "..", would expose the whole parent.
            if target in seen or _as_folder(folder).startswith(_as_folder(target)):
                continue
            seen.add(target)
            if os.path.isdir(target):
                waiting.append(target)
            if entry.is_symlink():
                yield target


def _rules_without_secrets(closed: Sequence[str], path: str) -> Iterator[tuple[str, int]]:
    """Yield the rules that allow a real path, but not the secrets (`closed`) inside it.

    Landlock cannot make an exception below a readable folder. So a folder that contains a secret
    may only be listed, and each of its other entries gets its own rule.
    """
    folder = _as_folder(path)
    if not any(secret.startswith(folder) for secret in closed):
        yield path, READ
    elif folder not in closed:
        yield path, LIST
        for inner in _entries(Path(path)):
            if not inner.is_symlink():
                yield from _rules_without_secrets(closed, str(inner))


def _as_folder(path: str) -> str:
    """Return the path with one slash at its end, so that it is a prefix only of itself and of the
    paths below it.
    """
    return f"{path.rstrip('/')}/"


def _entries(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except OSError:
        return []
