"""The control API's methods for the data of all owners: one scale for their numbers."""

from __future__ import annotations

import dataclasses
import json
import sys
from contextlib import suppress
from typing import Any

import trio

from daemon.api.training import submit
from daemon.control.errors import RpcError, job_invalid
from daemon.job.posting.board import PostedJob
from daemon.job.posting.notices import FIGURES
from daemon.job.state.messages import MAX_NOTICE
from daemon.subject import Subject
from learner.job.settings import Job
from learner.job.tables import columns
from learner.job.tables.columns import Column
from learner.job.tables.scales import Figures, agreed, as_table, read
from learner.schema import SchemaError

NO_COLUMNS = "the network's job does not say what columns mean (data.columns)"
PRIVATE = "the job is private: nothing is sent that was computed from records"


class DataApi(Subject):
    """Agree on one scale."""

    async def figures(self) -> dict[str, Any]:
        """This owner's rounded means and spreads, beside the job's scale; nothing is sent."""
        posted = self._agreeing()
        job = await self._whole(posted)
        asked = {
            "do": "figures", "job": job.to_json(), "own": self._node.config.own_table,
            "source": self._node.config.data.source or job.data.source,
        }  # fmt: skip
        done = await trio.run_process(
            [sys.executable, "-P", "-m", "learner.data"],
            stdin=json.dumps(asked).encode(),
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        if done.returncode:
            raise job_invalid(done.stderr.decode(errors="replace").strip()[-1000:])
        wanted = await _columns_of(job)
        found: Figures = json.loads(done.stdout)
        jobs = {name: [wanted[name].typical, wanted[name].spread] for name in found}
        return {"run": posted.run, "figures": found, "in_job": jobs}

    async def share(self, run: str, figures: dict[str, Any]) -> dict[str, Any]:
        """Send figures that this owner has seen (`data.figures`) to the other members."""
        if self._agreeing().run != run:
            raise job_invalid("the network has another job now; look at the figures again")
        try:
            read(text := json.dumps(figures))
            if len(text) > MAX_NOTICE:
                raise ValueError(f"{len(figures)} columns are too many for this message")
            self._node.session.notices.post(FIGURES, text, run=run)
        except ValueError as error:
            raise job_invalid(str(error)) from None
        return {"run": run, "columns": len(figures)}

    async def scales(self) -> dict[str, Any]:
        """The scale that the owners' figures give, beside the job's."""
        try:
            posted = self._agreeing()
        except RpcError:  # nothing to agree on
            return {"run": self._node.local.progress.run, "owners": [], "changed": {}}
        job = await self._whole(posted)
        owners = self._owners(run := posted.run)
        before = await _columns_of(job)
        after = agreed(before, owners.values())
        changed = {
            name: {"job": [before[name].typical, before[name].spread],
                   "agreed": [column.typical, column.spread]}
            for name, column in after.items() if column != before[name]
        }  # fmt: skip
        return {"run": run, "owners": sorted(owners), "changed": changed}

    async def agree(self, run: str) -> dict[str, Any]:
        """Submit the job again with the scale of `data.scales`. Training begins anew."""
        posted = self._agreeing()
        if posted.run != run:
            raise job_invalid("the network has another job now; look at the scale again")
        job = await self._whole(posted)
        owners = self._owners(run)
        table = as_table(agreed(await _columns_of(job), owners.values()))
        new = dataclasses.replace(job, data=dataclasses.replace(job.data, columns=table))
        return await submit(self._node, new)

    async def _whole(self, posted: PostedJob) -> Job:
        """The job with its columns. Raises RpcError."""
        try:
            return await self._node.session.attachments.whole(posted.job, lambda reason: None)
        except SchemaError as error:
            raise job_invalid(str(error)) from None

    def _owners(self, run: str) -> dict[str, Figures]:
        """What the owners have sent, without what is malformed."""
        found = {}
        for notice in self._node.session.notices.about(FIGURES, run):
            with suppress(ValueError):
                found[notice.peer] = read(notice.text)
        return found

    def _agreeing(self) -> PostedJob:
        """The current job. Raises RpcError if it has no scale to agree on."""
        posted = self._posted
        if posted is None or not (posted.job.data.columns or posted.job.data.attached):
            raise job_invalid(NO_COLUMNS)
        if posted.job.privacy.active:
            raise job_invalid(PRIVATE)
        return posted


async def _columns_of(job: Job) -> dict[str, Column]:
    """In a thread: with thousands of columns it takes a second."""
    return await trio.to_thread.run_sync(columns.read, job.data.columns)
