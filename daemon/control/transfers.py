"""Models as the bodies of HTTP messages, for clients that do not share the daemon's files.

`GET /model` is `model.export`, `PUT /model` is `model.import`; `GET /models` is `model.gather` and
`GET /folder` is `model.export_folder`, as tar archives. Each calls its method with a temporary path
in the data directory. Inside JSON, a whole model would have to be held in memory.

Rules kept here:
- the caller needs the admin token, because a model tells about the records that trained it;
- a file passes in pieces (`bodies`), and at most MAX_TRANSFERS at a time; others wait;
- an upload that cannot be stored is refused at once, and its connection is closed;
- temporary files end with their request. After a crash, the next start deletes them;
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
from gossipd.system.files import remove_tree
from gossipd.system.private import make_private_folder

ARCHIVES = {"/models": "model.gather", "/folder": "model.export_folder"}
PATHS = ("/model", *ARCHIVES)
MAX_TRANSFERS = 4
# An upload must leave this much of the disk to the database and the next checkpoint.
RESERVE_BYTES = 100_000_000
REFUSED = 422
RESULT = "result.json"  # in the archive: the method's result
# Temporary names end in .part, which a backup leaves out.
FOLDER = "transfers"
NAME = "transfer-{}.part"
# Confined code reads and writes beside its checkpoints only, so there are copies.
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

    def delete_leftovers(self) -> None:
        """Delete the temporary files of a daemon that was killed."""
        for folder in self._folder.glob(NAME.format("*")):
            remove_tree(folder, ignore_errors=True)
        with contextlib.suppress(OSError):  # the owner may have files there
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
                case "OPTIONS", _:  # a client asks before it sends much
                    await reply(send, 204, "")
                case "GET", "/model":
                    await self._export(methods, query, receive, send)
                case "GET", _:
                    await self._folder_of(ARCHIVES[path], methods, query, receive, send)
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
                    return
                named = {"name": "the uploaded file", **_typed(query), "path": str(file)}
                result = await _call(methods, "model.import", named)
        except TransferFailed as failure:
            if body.has_ended:
                raise
            raise NotAdmitted(REFUSED, json.dumps({"error": failure.error}), is_json=True) from None
        await reply(send, 200, json.dumps({"result": result}), "application/json")

    async def _export(
        self, methods: Methods, query: dict[str, str], receive: Receive, send: Send
    ) -> None:
        async with self.temporary() as file:
            await _call(methods, "model.export", {**_typed(query), "path": str(file)})
            await send_parts([file], "application/octet-stream", receive, send)

    async def _folder_of(
        self, method: str, methods: Methods, query: dict[str, str], receive: Receive, send: Send
    ) -> None:
        async with self.temporary() as file:
            folder = file.parent
            result = await _call(methods, method, {**_typed(query), "folder": str(folder)})
            with disk_errors():
                await trio.Path(folder / RESULT).write_text(json.dumps(result), encoding="utf-8")
                parts = await trio.to_thread.run_sync(_archive, folder)
            await send_parts(parts, "application/x-tar", receive, send)

    def check_room(self, size_bytes: int) -> None:
        """Raise TransferFailed unless the disk has room for an upload."""
        with disk_errors():
            folder = self._folder if self._folder.exists() else self._data_dir  # it may be a link
            if size_bytes > shutil.disk_usage(folder).free - RESERVE_BYTES:
                raise OSError(errno.ENOSPC, f"its disk has no room for {size_bytes:,} bytes")

    @contextlib.asynccontextmanager
    async def received(self, body: Upload, size_bytes: int) -> AsyncIterator[Path | None]:
        """A request's body as a temporary file; None if the client has gone. Raises TransferFailed,
        NotAdmitted."""
        self.check_room(size_bytes)
        async with self.temporary() as file:
            self.check_room(size_bytes)  # other uploads may have ended while this one waited
            with disk_errors():
                async with await trio.open_file(file, "xb") as opened:
                    while piece := await body.piece():
                        await opened.write(piece)
            yield file if body.is_whole else None

    @contextlib.asynccontextmanager
    async def temporary(self) -> AsyncIterator[Path]:
        """The path for a file in a new folder, which ends with the block. Raises TransferFailed."""
        name = NAME.format(secrets.token_hex(8))
        folder = self._folder / name
        async with self._places:
            with disk_errors():
                make_private_folder(folder, exist_ok=False)
            try:
                yield folder / name
            finally:
                with trio.CancelScope(shield=True):  # in a thread: large files take long
                    await trio.to_thread.run_sync(lambda: remove_tree(folder, ignore_errors=True))


def _typed(query: dict[str, str]) -> dict[str, Any]:
    """A method's parameters. What is not valid stays text, and the method's check reports it."""
    typed: dict[str, Any] = dict(query)
    for name in query.keys() - {"run", "name"}:
        with contextlib.suppress(ValueError, RecursionError):
            typed[name] = json.loads(query[name])
    return typed


async def _call(methods: Methods, method: str, params: dict[str, Any]) -> Any:
    """The result of a method. Raises TransferFailed."""
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    response = json.loads(await answer(json.dumps(request), methods))
    if "error" in response:
        raise TransferFailed(response["error"])
    return response["result"]


@contextlib.contextmanager
def disk_errors() -> Iterator[None]:
    """Convert what goes wrong with a temporary file to TransferFailed."""
    try:
        yield
    except OSError as error:
        message = f"the daemon cannot store a temporary copy: {error.strerror or error}"
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        if is_full:
            message += "; free some space (gossipctl model list, model delete)"
        failure = RpcError(
            Code.STORE_FAILED, message, kind="disk_full" if is_full else "store_failed"
        )
        raise TransferFailed(
            {"code": failure.code, "message": message, "data": failure.data}
        ) from None


def _archive(folder: Path) -> list[bytes | Path]:
    """The parts of a tar archive of a folder's files."""
    import tarfile  # imported here: an idle daemon should not hold it

    parts: list[bytes | Path] = []
    for file in sorted(folder.iterdir()):
        member = tarfile.TarInfo(file.name)
        member.size = file.stat().st_size
        parts += [member.tobuf(), file, bytes(-member.size % tarfile.BLOCKSIZE)]
    return [*parts, bytes(2 * tarfile.BLOCKSIZE)]
