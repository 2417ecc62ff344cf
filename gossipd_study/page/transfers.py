"""Files to and from the page: `PUT /uploads/ID/NAME` and `GET /downloads/KIND`.

Rules kept here:
- a read-only page gets neither: a model tells about records, and a report evaluates one;
- an uploaded file appears whole or not at all, and never replaces another. Otherwise the data of a
  running job could change without a check;
- an upload leaves room on the disk for the database and the next checkpoint;
- name and size are checked before the body is read. A browser reads no answer while it sends, so
  the page asks first: `OPTIONS /uploads/ID/NAME?bytes=N`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote

import trio

from daemon.control.access import Caller, NotAdmitted, Right
from daemon.control.auditing import WHO, Auditor
from daemon.control.bodies import Upload, content_length, send_parts
from daemon.control.errors import RpcError
from daemon.control.jsonrpc import Audit
from daemon.control.responses import Receive, Send, reply
from daemon.control.transfers import REFUSED, TransferFailed, Transfers, disk_errors
from gossipd.system import files
from gossipd.system.private import make_private_folder
from gossipd_study.page.downloads import Downloads, NotMade
from gossipd_study.page.steps.state import Steps
from gossipd_study.page.steps.uploads import NoUpload, Uploads

PATHS = ("uploads", "downloads")
UPLOAD = Audit(shows=("upload",), is_repeated=True)
DOWNLOAD = Audit(shows=("kind",))
NO_ROOM = "The disk of gossipd's computer has no room for a copy. Free some space, and try again."
MAX_NOTES = 8000  # characters, because browsers limit the size of headers


@dataclass(frozen=True, slots=True)
class PageTransfers:
    """Serves uploads and downloads, within the folders and the limit of the API's `transfers`."""

    transfers: Transfers
    uploads: Uploads
    downloads: Downloads
    auditor: Auditor

    async def serve(
        self, scope: dict[str, Any], receive: Receive, send: Send, caller: Caller
    ) -> None:
        """Answer a request below one of PATHS. Raises NotAdmitted."""
        WHO.set(caller.who)
        if caller.right is not Right.ADMIN:
            raise NotAdmitted(403, "This page is read-only.\n")
        try:
            match scope["method"], scope["path"].split("/", 3)[1:]:
                case "PUT", ["uploads", upload, name]:
                    async with self.auditor.recorded("page.upload", "", {"upload": upload}, UPLOAD):
                        await self._upload(upload, name, scope, receive, send)
                case "OPTIONS", ["uploads", upload, name]:
                    self._free_place(upload, name)
                    self.transfers.check_room(_announced_bytes(scope))
                    await reply(send, 204, "")
                case "GET", ["downloads", kind]:
                    await self._download(kind, scope, receive, send)
                case _:
                    raise NotAdmitted(405, "PUT /uploads/ID/NAME, or GET /downloads/KIND\n")
        except NotMade as refusal:
            field = (b"gossipd-field", quote(refusal.field).encode())
            await reply(send, refusal.status, str(refusal), headers=[field])
        except (NoUpload, RpcError) as error:
            raise NotAdmitted(REFUSED, f"{error}\n") from None
        except TransferFailed as failure:
            is_full = failure.error["data"]["kind"] == "disk_full"
            reason = NO_ROOM if is_full else failure.error["message"]
            raise NotAdmitted(REFUSED, f"{reason}\n") from None

    def _free_place(self, upload: str, name: str) -> Path:
        """Return where a new file belongs. Raises NoUpload, TransferFailed."""
        with disk_errors():
            place = self.uploads.place(upload, name)
            if place.exists():
                raise NoUpload("This file was sent already. Choose it again.")
        return place

    async def _upload(
        self, upload: str, name: str, scope: dict[str, Any], receive: Receive, send: Send
    ) -> None:
        self._free_place(upload, name)
        async with self.transfers.received(Upload(receive), content_length(scope)) as file:
            if file is None:
                return
            place = self._free_place(upload, name)  # another file may have arrived meanwhile
            with disk_errors():
                make_private_folder(self.uploads.folder)
                place.parent.mkdir(parents=True, exist_ok=True)
                files.replace(file, place)
        await reply(send, 204, "")

    async def _download(
        self, kind: str, scope: dict[str, Any], receive: Receive, send: Send
    ) -> None:
        query = dict(parse_qsl(scope["query_string"].decode("latin-1")))
        async with self.transfers.temporary() as temporary:
            folder = temporary.parent.absolute()
            about = {"kind": kind}
            try:
                async with self.auditor.recorded(
                    "page.download", query.get("job", ""), about, DOWNLOAD
                ):
                    file, notes = await self.downloads.make(kind, query, folder)
            finally:  # new records are not kept
                upload = query.get("upload")
                if upload and upload not in Steps(self.downloads.data_dir).needed_uploads():
                    await trio.to_thread.run_sync(self.uploads.remove, upload)
            headers = (
                (b"content-disposition", f'attachment; filename="{file.name}"'.encode()),
                (b"cache-control", b"no-store"),
                (b"gossipd-notes", quote(notes[:MAX_NOTES]).encode()),
            )
            await send_parts([file], "application/octet-stream", receive, send, headers)


def _announced_bytes(scope: dict[str, Any]) -> int:
    """Return how much the page is about to send. Raises NotAdmitted."""
    match = re.fullmatch(rb"bytes=(\d{1,20})", scope["query_string"])
    if match is None:
        raise NotAdmitted(400, "give the upload's size: ?bytes=N\n")
    return int(match[1])
