"""The files that the page offers: the report, the model, and predictions for new records.

`gossipctl` makes them, in a child process. So they are exactly those of the commands, and the
daemon loads neither tables nor models.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.control.access import NotAdmitted
from daemon.control.transfers import REFUSED
from daemon.page.steps.uploads import Uploads
from gossipd.launch import module_command

log = logging.getLogger("gossipd.control")

NAMES = {"report": "report.html", "model": "model.safetensors", "predictions": "predictions.csv"}
# These would direct the command to another daemon or job.
OTHER_TARGETS = ("GOSSIPD_URL", "GOSSIPD_JOB")
PREFIX = "gossipctl: "


@dataclass(frozen=True, slots=True)
class Downloads:
    """Of the daemon with this data directory and control socket."""

    data_dir: Path
    socket: Path

    async def make(self, kind: str, query: Mapping[str, str], folder: Path) -> tuple[Path, str]:
        """A file in `folder`, and what the owner should know of it. `query` may name the `job`;
        for predictions it has the `upload`, and may name a `site` and a column to `keep`. Raises
        NotAdmitted, NoUpload."""
        if kind not in NAMES or "\0" in "".join(query.values()):
            raise NotAdmitted(404, f"the downloads are {', '.join(NAMES)}\n")
        file, job = folder / NAMES[kind], query.get("job", "")
        if kind == "report":
            await self._run(job, folder, "report", f"--output={file}")
            return file, ""
        model = folder / NAMES["model"]
        await self._run(job, folder, "model", "export", str(model))
        if kind == "model":
            return file, ""
        records = Uploads(self.data_dir).path(query.get("upload", ""))
        flags = [f"--{name}={query[name]}" for name in ("site", "keep") if query.get(name)]
        said = await self._run(
            job, records.parent, "predict", str(model), str(records), f"--output={file}", *flags
        )
        # Its last paragraph has the notes, and then says where the file is.
        return file, said.rpartition("\n\n")[2].rpartition("\n")[0]

    async def _run(self, job: str, folder: Path, *words: str) -> str:
        """What the command prints, without the path of `folder`. Raises NotAdmitted."""
        target = [f"--data-dir={self.data_dir}", f"--socket={self.socket}", f"--job={job}"]
        variables = {key: value for key, value in os.environ.items() if key not in OTHER_TARGETS}
        done = await trio.run_process(
            [*module_command("cli.gossipctl"), *target, *words],
            env=variables | {"PYTHONIOENCODING": "utf-8"},
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        said, failed = (
            text.decode(errors="replace").replace(f"{folder}/", "")
            for text in (done.stdout, done.stderr)
        )
        if not done.returncode:
            return said.strip()
        if PREFIX in failed:
            raise NotAdmitted(REFUSED, failed.partition(PREFIX)[2])
        log.error("gossipctl %s ended with %d: %s", words[0], done.returncode, failed[-4000:])
        raise NotAdmitted(REFUSED, "The file could not be made. The log of gossipd says why.\n")
