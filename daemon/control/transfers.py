"""Moves model files as HTTP bodies, for clients that cannot use paths on the daemon's machine.

Each HTTP path calls a JSON-RPC method with a temporary path in the daemon's data directory:
- `GET /model` calls `model.export`, and `PUT /model` calls `model.import`;
- `GET /models` calls `model.gather`, and `GET /folder` calls `model.export_folder`. Both send the
  resulting folder as a tar archive.

The files do not travel inside JSON, because a whole model would then have to be held in memory.

Rules kept here:
- the caller needs the admin token, because a model reveals something about its training data;
- a file is moved in pieces (`control.bodies`). At most MAX_TRANSFERS run at a time, and others
  wait;
- an upload that cannot be stored is refused at once, and its connection is closed;
- temporary files are deleted when their request ends. After a crash, the next start deletes them;
- a method's error is answered with its JSON-RPC error object and the status REFUSED.
"""

from __future__ import annotations

import contextlib
import errno
import json
import secrets
import shutil
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import trio

from daemon.control.access import ONLY_READS, NotAdmitted, Right, TokenRefused
from daemon.control.bodies import Upload, content_length, send_parts
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Method, answer
from daemon.control.responses import Receive, Send, reply
from daemon.under_way import UnderWay
from gossipd.system.files import is_disk_full, remove_tree
from gossipd.system.private import make_private_folder

ARCHIVES = {"/models": "model.gather", "/folder": "model.export_folder"}
PATHS = ("/model", *ARCHIVES)
MAX_TRANSFERS = 4
# An upload must leave this much disk space free, for the database and the next checkpoint.
RESERVE_BYTES = 100_000_000
# The HTTP status (Unprocessable Content) for an error of the method.
REFUSED = 422
RESULT = "result.json"  # the file in an archive that has the method's result
# Temporary names end in .part, so that backups leave them out.
FOLDER = "transfers"
NAME = "transfer-{}.part"
# Code that a job brings runs in a sandbox, and can use only its checkpoint folder. So the methods
# copy temporary files into that folder. These glob patterns find such copies after a crash.
COPIES = tuple(f"{job}checkpoints/*/*{NAME.format('*')}*" for job in ("", "jobs/*/"))

Methods = Mapping[str, Method]


class TransferFailed(Exception):
    """A transfer has failed before its response began. `error` is a JSON-RPC error object."""

    def __init__(self, error: dict[str, Any]) -> None:
        self.error = error


class Transfers:
    """The transfers of all listeners of a daemon."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._folder = data_dir / FOLDER
        self._places = trio.Semaphore(MAX_TRANSFERS)
        self.downloads = UnderWay()  # of exported models, for which the daemon's stop waits

    def delete_leftovers(self) -> None:
        """Delete the temporary files of a daemon that was killed."""
        for folder in self._folder.glob(NAME.format("*")):
            remove_tree(folder, ignore_errors=True)
        with contextlib.suppress(OSError):  # this fails if the user keeps other files there
            self._folder.rmdir()
        for pattern in COPIES:
            for path in self._data_dir.glob(pattern):
                with contextlib.suppress(OSError):  # a leftover file only uses disk space
                    path.unlink()

    async def serve(
        self,
        scope: dict[str, Any],
        receive: Receive,
        send: Send,
        *,
        path: str,
        methods: Methods,
        right: Right,
    ) -> None:
        """Answer a request for one of PATHS. Raises NotAdmitted."""
        if right is not Right.ADMIN:
            raise TokenRefused(
                403, "moving a model needs the admin token; this one only reads\n", ONLY_READS
            )
        query = dict(parse_qsl(scope["query_string"].decode("latin-1")))
        try:
            match scope["method"], path:
                # gossipctl asks this before an upload, to learn whether the path admits it.
                case "OPTIONS", _:
                    await reply(send, 204, "")
                case "GET", "/model":
                    with self.downloads.holding():
                        await self._export(methods, query, receive, send)
                case "GET", "/folder":
                    with self.downloads.holding():
                        await self._send_archive(ARCHIVES[path], methods, query, receive, send)
                case "GET", _:
                    await self._send_archive(ARCHIVES[path], methods, query, receive, send)
                case "PUT", "/model":
                    await self._import(methods, query, scope, receive, send)
                case _:
                    raise NotAdmitted(405, "GET or PUT /model, or GET /models or /folder\n")
        except TransferFailed as failure:
            await reply(send, REFUSED, json.dumps({"error": failure.error}), "application/json")

    async def _import(
        self,
        methods: Methods,
        query: dict[str, str],
        scope: dict[str, Any],
        receive: Receive,
        send: Send,
    ) -> None:
        body = Upload(receive)
        try:
            async with self.received(body, content_length(scope)) as file:
                if file is None:
                    return  # the client has disconnected
                params = {"name": "the uploaded file", **_parameters_of(query), "path": str(file)}
                result = await _call(methods, "model.import", params)
        except TransferFailed as failure:
            if body.has_ended:
                raise  # `serve` answers with the error
            # The client is still sending. Refuse the request, so that the rest need not be read.
            raise NotAdmitted(REFUSED, json.dumps({"error": failure.error}), is_json=True) from None
        await reply(send, 200, json.dumps({"result": result}), "application/json")

    async def _export(
        self, methods: Methods, query: dict[str, str], receive: Receive, send: Send
    ) -> None:
        async with self.temporary() as file:
            await _call(methods, "model.export", {**_parameters_of(query), "path": str(file)})
            await send_parts([file], "application/octet-stream", receive, send)

    async def _send_archive(
        self, method: str, methods: Methods, query: dict[str, str], receive: Receive, send: Send
    ) -> None:
        async with self.temporary() as file:
            folder = file.parent  # the method fills the whole temporary folder
            result = await _call(methods, method, {**_parameters_of(query), "folder": str(folder)})
            with disk_errors():
                await trio.Path(folder / RESULT).write_text(json.dumps(result), encoding="utf-8")
                parts = await trio.to_thread.run_sync(_archive, folder)
            await send_parts(parts, "application/x-tar", receive, send)

    def check_room(self, size_bytes: int) -> None:
        """Raise TransferFailed unless the disk has room for an upload."""
        with disk_errors():
            # The folder may be a link to another disk.
            folder = self._folder if self._folder.exists() else self._data_dir
            if size_bytes > shutil.disk_usage(folder).free - RESERVE_BYTES:
                raise OSError(errno.ENOSPC, f"its disk has no room for {size_bytes:,} bytes")

    @contextlib.asynccontextmanager
    async def received(self, body: Upload, size_bytes: int) -> AsyncIterator[Path | None]:
        """Write a request's body to a temporary file, and yield its path. Yields None if the client
        has disconnected. Raises TransferFailed, NotAdmitted.
        """
        self.check_room(size_bytes)
        async with self.temporary() as file:
            # Check again, because other uploads may have used space while this one waited.
            self.check_room(size_bytes)
            with disk_errors():
                async with await trio.open_file(file, "xb") as opened:
                    while piece := await body.piece():
                        await opened.write(piece)
            yield file if body.is_whole else None

    @contextlib.asynccontextmanager
    async def temporary(self) -> AsyncIterator[Path]:
        """Yield the path for a file in a new folder, and delete that folder after the block. Waits
        while MAX_TRANSFERS are running. Raises TransferFailed.
        """
        name = NAME.format(secrets.token_hex(8))
        folder = self._folder / name
        async with self._places:
            with disk_errors():
                make_private_folder(folder, exist_ok=False)
            try:
                yield folder / name
            finally:
                # Delete in a thread, because that takes long for large files.
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(lambda: remove_tree(folder, ignore_errors=True))


def _parameters_of(query: dict[str, str]) -> dict[str, Any]:
    """Convert a URL's query to a method's parameters: all values but `run` and `name` are parsed as
    JSON. An invalid value stays text, and the method's type check then reports it.
    """
    typed: dict[str, Any] = dict(query)
    for name in query.keys() - {"run", "name"}:
        with contextlib.suppress(ValueError, RecursionError):
            typed[name] = json.loads(query[name])
    return typed


async def _call(methods: Methods, method: str, params: dict[str, Any]) -> Any:
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    response = json.loads(await answer(json.dumps(request), methods))
    if "error" in response:
        raise TransferFailed(response["error"])
    return response["result"]


@contextlib.contextmanager
def disk_errors() -> Iterator[None]:
    """Convert an OSError of the block, which handles a temporary file, to TransferFailed."""
    try:
        yield
    except OSError as error:
        message = f"the daemon cannot store a temporary copy: {error.strerror or error}"
        is_full = is_disk_full(error)
        if is_full:
            message += "; free some space (gossipctl model list, model delete)"
        failure = RpcError(
            Code.STORE_FAILED, message, kind="disk_full" if is_full else "store_failed"
        )
        raise TransferFailed(
            {"code": failure.code, "message": message, "data": failure.data}
        ) from None


def _archive(folder: Path) -> list[bytes | Path]:
    """Return a tar archive of a folder's files as a list of parts for `send_parts`: headers and
    padding as bytes, and the files as paths.
    """
    import tarfile  # imported here, so that an idle daemon saves its memory

    parts: list[bytes | Path] = []
    for file in sorted(folder.iterdir()):
        member = tarfile.TarInfo(file.name)
        member.size = file.stat().st_size
        parts += [member.tobuf(), file, bytes(-member.size % tarfile.BLOCKSIZE)]
    return [*parts, bytes(2 * tarfile.BLOCKSIZE)]
