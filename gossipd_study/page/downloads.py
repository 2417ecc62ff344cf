"""The files that the page offers: the report, the model, and predictions for new records.

`gossipctl` makes them, in a child process. So they are exactly those of the commands, and the
daemon loads neither tables nor models.
"""

from __future__ import annotations

import json
import logging
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from daemon.control.access import NotAdmitted
from daemon.control.transfers import REFUSED
from daemon.job.posting.posted_job import is_run_name
from gossipd.launch import module_command
from gossipd.printable import printable
from gossipd.system.processes import popen_arguments
from gossipd_study.page.steps.uploads import Uploads, leaves_upload, without_paths

log = logging.getLogger("gossipd.control")

NAMES = {"report": "report.html", "model": "model.safetensors", "predictions": "predictions.csv"}
# These would direct the command to another daemon or job.
OTHER_TARGETS = ("GOSSIPD_URL", "GOSSIPD_JOB")
# The inputs of the page's form for predictions that are flags of the same name.
FLAGS = ("site", "keep", "decimal", "dates")
LABEL = re.compile(r"[0-9a-f-]{1,40}")  # becomes part of a file's name


class NotMade(NotAdmitted):
    """A file could not be made. `field` is the input of the page that can mend that, or ''."""

    def __init__(self, reason: str, field: str = "") -> None:
        super().__init__(REFUSED, f"{reason}\n")
        self.field = field


@dataclass(frozen=True, slots=True)
class Downloads:
    """Makes files for the daemon with this data directory, control socket and `learner.device`."""

    data_dir: Path
    socket: Path
    device: str = "auto"

    async def make(self, kind: str, query: Mapping[str, str], folder: Path) -> tuple[Path, str]:
        """Make a file in `folder`, and return it with what the owner should know of it.

        `query` may name the `job` and a `run`, with the `label` by which the page calls it, and may
        ask for the `best` or the `last_complete` model. For predictions it has the `upload`, and
        may have the FLAGS, a `sheet`, and codes for `missing` values, separated by semicolons.
        Raises NotAdmitted, NoUpload."""
        if kind not in NAMES or "\0" in "".join(query.values()):
            raise NotAdmitted(404, f"the downloads are {', '.join(NAMES)}\n")
        file = folder / NAMES[kind]
        job = query.get("job", "")
        runs = []
        if run := query.get("run"):
            if not is_run_name(run):
                raise NotMade("There is no such run. Choose one from the study's list.")
            runs.append(run)
            label = query.get("label", run.partition("-")[0])
            if not LABEL.fullmatch(label):
                raise NotMade("A run's label is its number or its id.")
            file = file.with_stem(f"{file.stem}-run-{label}")
        if kind == "report":
            await self._run(job, folder, "report", *runs, f"--output={file}")
            return file, ""
        flags = []
        if query.get("last_complete") == "true":
            flags.append("--last-complete")
            file = file.with_stem(f"{file.stem}-last-complete")
        elif query.get("best") == "true":
            flags.append("--best")
            file = file.with_stem(f"{file.stem}-best")
        model = file if kind == "model" else folder / NAMES["model"]
        await self._run(job, folder, "model", "export", *flags, str(model), *runs)
        if kind == "model":
            return file, ""
        arguments = self._records_and_flags(query)
        answer = await self._run(
            job, folder, "predict", str(model), *arguments, f"--output={file}", "--brief"
        )
        return file, "\n".join(_shown(note, folder) for note in answer["page_notes"])

    def _records_and_flags(self, query: Mapping[str, str]) -> list[str]:
        """Turn the page's form into arguments of `gossipctl predict`. Raises NotMade, NoUpload."""
        records = str(Uploads(self.data_dir).path(query.get("upload", "")))
        if sheet := query.get("sheet"):
            if leaves_upload(sheet):
                raise NotMade(f"There is no sheet {sheet!r:.80}. Check the name.", "sheet")
            records += f"#{sheet}"
        flags = [f"--{name}={query[name]}" for name in FLAGS if query.get(name)]
        for code in query.get("missing", "").split(";"):
            if "," in code or "=" in code:  # the flag would take it apart
                raise NotMade(
                    "Separate the codes with semicolons, and write decimals with a point.",
                    "missing",
                )
            if code.strip():
                flags.append(f"--missing={code.strip()}")
        return [records, *flags, f"--device={self.device}"]

    async def _run(self, job: str, folder: Path, *words: str) -> dict[str, Any]:
        """Run a command of gossipctl, and return its answer. Raises NotMade."""
        target = [f"--data-dir={self.data_dir}", f"--socket={self.socket}", f"--job={job}"]
        variables = {key: value for key, value in os.environ.items() if key not in OTHER_TARGETS}
        command, options = popen_arguments(
            [*module_command("cli.gossipctl"), "--json", *target, *words],
            env=variables | {"PYTHONIOENCODING": "utf-8"},
        )
        done = await trio.run_process(
            command, capture_stdout=True, capture_stderr=True, check=False, **options
        )
        try:
            answer: dict[str, Any] = json.loads(done.stdout)
        except ValueError:
            answer = {}  # reported below
        if error := answer.get("error"):
            # The wording of gossipctl's own error, or of the daemon's.
            reason = error.get("page") or (error["data"] or {}).get("page") or error["message"]
            raise NotMade(_shown(reason, folder), error.get("field", ""))
        if done.returncode or not answer:
            output = done.stderr[-4000:].decode(errors="replace")
            log.error("gossipctl %s ended with %d: %s", words[0], done.returncode, output)
            raise NotMade("The file could not be made. The log of gossipd says why.")
        return answer


def _shown(text: str, folder: Path) -> str:
    """Return a text without the paths of uploads and of the temporary `folder`."""
    return printable(without_paths(text).replace(f"{folder}{os.sep}", ""))
