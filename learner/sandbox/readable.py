"""Which files a confined process needs to read: the system's software, Python's modules, and data.

Rules kept here:
- Python finds the same packages as without confinement. But people also keep other files in the
  working directory and in the clone of an editable installation, so of these only the modules are
  open, and the names of the other files, because an import lists the folder;
- a link in a data folder opens what it points to, unless that is a secret or contains the link;
- a folder with secrets stays closed, also if it lies in a folder that is open.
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
OF_A_PREFIX = ("bin", "lib", "lib64", "libexec", "include")
INSTALLED = ("site-packages", "dist-packages")
MODULES = (".py", ".pyc", ".so")
OF_PACKAGES = (".dist-info", ".egg-info", ".libs")
CLONE = Path(__file__).resolve().parents[2]  # site-packages, unless gossipd runs from its source
PACKAGES = ("gossipd", "gossipd_study", "learner", "overlay", "daemon", "cli")


def rules(data: Sequence[str], secrets: Sequence[str]) -> Iterator[tuple[str, int]]:
    """Paths with their Landlock rights, for this process and the files and folders `data`. Of the
    `secrets`, only what `data` names inside them is open."""
    closed = tuple(_as_folder(os.path.realpath(secret)) for secret in secrets)
    named: list[str | Path] = [*SYSTEM, *_installation(), *_libraries(), *data]
    discovered = list(_link_targets(data))
    for entry in map(Path, sys.path):
        if is_for_code_alone(entry):
            named.append(entry)
        else:
            yield str(entry), LIST
            discovered += map(os.path.realpath, _modules(entry))
    harmless = (path for path in discovered if not _as_folder(path).startswith(closed))
    for path in dict.fromkeys([*map(os.path.realpath, named), *harmless]):
        yield from _without(closed, path)


def search_path() -> list[str]:
    """The entries of PYTHONPATH. An empty one means the working directory to Python, but is what
    `PYTHONPATH=$PYTHONPATH:/code` leaves behind, and is left out."""
    return [entry for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]


def is_for_code_alone(entry: Path) -> bool:
    """Return whether this entry of `sys.path` has only code, so that all of it may be read: an
    archive, the standard library, a folder of installed packages, or one that PYTHONPATH names by
    its absolute path."""
    if entry.name in INSTALLED or entry == Path(os.__file__).parent or not entry.is_dir():
        return True
    is_named = entry in {Path(os.path.normpath(named)) for named in search_path()}
    return is_named and entry.is_absolute() and entry.resolve() != CLONE


def _installation() -> Iterator[Path]:
    """Python itself, gossipd, and other packages that setuptools has installed as editable."""
    for prefix in map(Path, (sys.prefix, sys.base_prefix, sys.base_exec_prefix)):
        if (prefix / "conda-meta").is_dir():
            yield prefix
        # Not all of it: it can be ~/.local, or a project's folder after `python -m venv .`
        yield from (prefix / name for name in (*OF_A_PREFIX, "pyvenv.cfg"))
    yield from (CLONE / name for name in PACKAGES)
    for name, finder in list(sys.modules.items()):
        if name.startswith("__editable__"):
            for path in getattr(finder, "MAPPING", {}).values():
                yield from (Path(path), Path(f"{path}.py"))


def _libraries() -> Iterator[Path]:
    """The shared libraries on LD_LIBRARY_PATH, where clusters have CUDA."""
    for folder in os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep):
        if os.path.isabs(folder):
            yield from (path for path in _entries(Path(folder)) if ".so" in path.suffixes)


def _modules(folder: Path, depth: int = 1) -> Iterator[Path]:
    """What can be imported from a folder, down to `depth` levels of namespace packages."""
    for path in _entries(folder):
        if path.suffix in (*MODULES, *OF_PACKAGES) or os.path.isfile(path / "__init__.py"):
            yield path
        elif depth and path.name.isidentifier():
            yield from _modules(path, depth - 1)


def _link_targets(data: Iterable[str]) -> Iterator[str]:
    """The real paths that the links in these folders point to, and the links in there. There may be
    a million, so each folder is resolved once, and `pathlib` is too slow."""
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
            continue  # a file; or not readable, which the reader of the data reports
        for entry, path in zip(inner, paths, strict=True):
            parent, name = os.path.split(os.path.join(folder, path))
            target = os.path.join(real_folder(parent), name)
            if name in ("", ".", "..") or os.path.islink(target):
                target = os.path.realpath(target)
            if target in seen or _as_folder(folder).startswith(_as_folder(target)):
                continue
            seen.add(target)
            if os.path.isdir(target):
                waiting.append(target)
            if entry.is_symlink():
                yield target


def _without(closed: Sequence[str], path: str) -> Iterator[tuple[str, int]]:
    """The rule for a real path; for a folder with secrets, rules for what else is in it."""
    folder = _as_folder(path)
    if not any(secret.startswith(folder) for secret in closed):
        yield path, READ
    elif folder not in closed:
        yield path, LIST
        for inner in _entries(Path(path)):
            if not inner.is_symlink():
                yield from _without(closed, str(inner))


def _as_folder(path: str) -> str:
    """With one slash at its end, so that the paths below it begin with it."""
    return f"{path.rstrip('/')}/"


def _entries(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except OSError:
        return []
