"""Moves models between this process's files and a daemon, over the control API's connection.

A path alone would not do, because the daemon may see other files: it may run as a service, in a
container, or on another machine. `daemon.control.transfers` is the other end.

For a download, the daemon needs room for a copy in its data directory. If that disk is full, a
daemon on this machine is asked to write an export directly into a new folder at its destination.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast
from urllib.parse import urlencode

from cli.whole_files import written
from gossipd.client import (
    REFUSED,
    ControlError,
    Target,
    call,
    connection_errors,
    request,
    result_of,
    text_of,
)

if TYPE_CHECKING:
    from http.client import HTTPResponse

    from gossipd.api.models import ExportedModel, ImportedModel

PIECE_BYTES = 1 << 20
# The HTTP status whose body holds the error of an API method.
METHOD_REFUSED = 422
# The file in a downloaded archive that holds the method's result.
RESULT = "result.json"
NOT_DIRECTLY = (
    "The daemon cannot write to {folder} itself, which is usual for a service or a container. Free"
    " some space (gossipctl model list, model delete), or export the model at a partner"
)


def export_model(target: Target, path: Path, **params: Any) -> ExportedModel:
    """Download a model into a file. `params` and the result are as for the API's method
    `model.export`. Raises ControlError.
    """
    path = path.absolute()
    with write_errors(path):
        try:
            size = _download(target, path, params)
        except ControlError as error:
            if target.url or not _lacks_room(error):
                raise
            size = _export_directly(target, path, params, error)
    return {"path": str(path), "size_bytes": size}


def _download(target: Target, path: Path, params: dict[str, Any]) -> int:
    """Returns the file's size. Raises ControlError, OSError."""
    size = 0
    with written(path) as file, _get(target, "/model", params) as body:
        while piece := body.read(PIECE_BYTES):
            size += file.write(piece)
    return size


def _export_directly(target: Target, path: Path, params: dict[str, Any], full: ControlError) -> int:
    """Let the daemon write a model beside `path`, and copy it there. `full` is the error of the
    download. Returns the file's size. Raises ControlError, OSError.
    """
    # A daemon that sees other files does not have this new folder, and so writes nothing.
    with tempfile.TemporaryDirectory(prefix=".gossipctl-", dir=path.parent) as folder:
        exported = Path(folder, "model.safetensors")
        with _explaining_unseen(path.parent, full):
            call(target, "model.export", {"path": str(exported), **params})
        with exported.open("rb") as source, written(path) as file:
            shutil.copyfileobj(source, file, PIECE_BYTES)
        return exported.stat().st_size


def _lacks_room(error: ControlError) -> bool:
    data = error.data if isinstance(error.data, dict) else {}
    return data.get("kind") == "disk_full" or data.get("cause") == "disk"


@contextmanager
def _explaining_unseen(folder: Path, full: ControlError) -> Iterator[None]:
    """If the daemon cannot use a new folder in `folder`, raise the error `full` with advice."""
    try:
        yield
    except ControlError as error:
        if not isinstance(error.data, dict) or error.data.get("kind") != "bad_path":
            raise
        advice = NOT_DIRECTLY.format(folder=folder)
        raise ControlError(full.exit_code, f"{full}\n{advice}", full.data) from None


def import_model(target: Target, path: Path) -> ImportedModel:
    """Upload a model file, from which the daemon continues to train. Returns the result of the
    API's method `model.import`. Raises ControlError.
    """
    path = path.absolute()
    # Ask first: a refusal within a long upload would only show as a broken connection.
    with request(target, "OPTIONS", _address(target, "/model", {})) as response:
        _text_of(target, response)
    with _opened(path) as file:
        size = os.fstat(file.fileno()).st_size
        where = _address(target, "/model", {"name": str(path)})
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
        with request(target, "PUT", where, _pieces(file, size, path), headers) as response:
            return cast("ImportedModel", _result_of(target, response))


def gather_models(target: Target, folder: Path, **params: Any) -> Any:
    """Download the files of the API's method `model.gather` (the models of this peer and its
    neighbours) into a folder. Returns the method's result. Raises ControlError.
    """
    with write_errors(folder):
        _unpack(target, "/models", params, folder)
        # The archive's about.json describes how to evaluate the models. If the job brings code,
        # `reach` lists what that code may use in its sandbox. It may write to the folder of the
        # models, so replace the daemon's path of that folder by the one here.
        about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
        if about["reach"] is not None:
            _check_code_may_run(target)
            about["reach"]["write"] = [str(folder)]
            (folder / "about.json").write_text(json.dumps(about), encoding="utf-8")
        return json.loads((folder / RESULT).read_text(encoding="utf-8"))


def _check_code_may_run(target: Target) -> None:
    """Raise ControlError if the daemon is reached by a URL, and this machine has no sandbox. The
    job's code was approved for the daemon's machine, and would run unconfined here."""
    from learner.sandbox.confinement import not_prevented  # imported here: few commands need it

    if target.url and not_prevented():
        raise ControlError(
            REFUSED,
            "the job brings code, which only Linux can confine, with Landlock and seccomp; run this"
            " command on the daemon's machine, without --url",
        )


def fetch_folder(target: Target, folder: Path, **params: Any) -> None:
    """Download the files of the API's method `model.export_folder` into an empty folder. The
    method's result is written to the file RESULT. Raises ControlError, OSError.
    """
    try:
        _unpack(target, "/folder", params, folder)
    except ControlError as error:
        if target.url or not _lacks_room(error):
            raise
        with _explaining_unseen(folder.parent, error):
            result = call(target, "model.export_folder", {"folder": str(folder), **params})
        (folder / RESULT).write_text(json.dumps(result), encoding="utf-8")


def _unpack(target: Target, path: str, params: dict[str, Any], folder: Path) -> None:
    """Unpack the tar archive at the URL `path` into a folder. Raises ControlError, OSError."""
    import tarfile  # imported here: few commands need them

    from gossipd.system.names import is_name

    with _get(target, path, params) as body:
        try:
            with tarfile.open(fileobj=body, mode="r|") as archive:  # type: ignore[call-overload]
                for member in archive:
                    if not member.isreg() or not is_name(member.name):
                        raise tarfile.TarError(f"{member.name!r} is no plain file")
                    source = archive.extractfile(member)
                    with (folder / member.name).open("xb") as file:
                        while piece := source.read(PIECE_BYTES):
                            file.write(piece)
        except tarfile.TarError as error:
            raise ControlError(REFUSED, f"the daemon's models cannot be read: {error}") from None


def _result_of(target: Target, response: HTTPResponse) -> Any:
    """Return the result of the method behind a transfer. Raises ControlError."""
    return result_of(_text_of(target, response))


def _text_of(target: Target, response: HTTPResponse) -> str:
    """Return the body of a transfer's response. Raises ControlError."""
    if response.status == 404:
        call(target, "train.status")  # its error explains an unknown job
    # `also` lets that status pass, so that `result_of` raises the method's own error.
    return text_of(target, response, also=METHOD_REFUSED)


def _address(target: Target, path: str, params: dict[str, Any]) -> str:
    """Build the URL path for the target's job, with a method's parameters as the query."""
    texts = {key: v if isinstance(v, str) else json.dumps(v) for key, v in params.items()}
    query = urlencode(texts, errors="backslashreplace")
    # `target.path` is "/rpc", or "/rpc/JOB" if a job is named.
    return path + target.path.removeprefix("/rpc") + (f"?{query}" if query else "")


class _Body:
    """The body of an HTTP response. Reading it raises only ControlError, so callers know that an
    OSError comes from a local file.
    """

    def __init__(self, target: Target, response: HTTPResponse) -> None:
        self._target = target
        self._response = response

    def read(self, size: int) -> bytes:
        """Read at most `size` bytes; b'' at the end."""
        with connection_errors(self._target):
            piece = self._response.read(size)
            # http.client ignores an early end. Its `length` is the number of bytes still expected.
            if not piece and self._response.length:
                raise ConnectionError(f"{self._response.length} bytes of the model are missing")
        return piece


@contextmanager
def _get(target: Target, path: str, params: dict[str, Any]) -> Iterator[_Body]:
    """Start a download, and yield its body. Raises ControlError."""
    with request(target, "GET", _address(target, path, params)) as response:
        if response.status != 200:
            _result_of(target, response)  # raises the daemon's error
        yield _Body(target, response)


def _opened(path: Path) -> BinaryIO:
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise _unreadable(f"{path} is a folder or a device, not a safetensors file")
        return path.open("rb")
    except FileNotFoundError:
        raise _unreadable(f"{path}: there is no such file; check the path") from None
    except OSError as error:
        raise _unreadable(f"{path} cannot be read: {error.strerror}") from None


def _pieces(file: BinaryIO, size: int, path: Path) -> Iterator[bytes]:
    """Yield the first `size` bytes of a file in pieces. Raises ControlError."""
    while size:
        try:
            piece = file.read(min(size, PIECE_BYTES))
        except OSError as error:
            raise _unreadable(f"{path} cannot be read: {error.strerror}") from None
        if not piece:
            raise _unreadable(f"{path} has changed while it was read; try again")
        size -= len(piece)
        yield piece


def _unreadable(message: str) -> ControlError:
    """Build the same error that the daemon's `model.import` gives for an unreadable file."""
    return ControlError(REFUSED, message, {"kind": "learner_failed", "cause": "disk"})


@contextmanager
def write_errors(path: Path) -> Iterator[None]:
    """Turn an OSError into a ControlError that names the path."""
    try:
        yield
    except OSError as error:
        message = f"cannot write {path}: {error.strerror or error}; choose another place"
        raise ControlError(REFUSED, message, {"kind": "bad_path"}) from None
