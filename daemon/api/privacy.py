"""The control API's methods for privacy: what left this machine, what it tells, and the limits."""

from __future__ import annotations

import json
import math
import time
from dataclasses import asdict
from typing import Any

from daemon.control.errors import job_invalid, refused
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import DECLARED, SCRIPT, declared, uncounted
from daemon.storage.backup import RESTORED
from daemon.storage.sent import HOUR_S
from daemon.subject import Subject

MAX_ENTRIES = 10_000


class PrivacyApi(Subject):
    """What neighbours can learn about this peer's records."""

    async def show(self) -> dict[str, Any]:
        """What neighbours can learn about this peer's records, and the limits to it.

        - `meter`: how well this peer's own messages tell its training records from others: the
          share of pairs guessed `right` (0.5 is blind guessing) and its standard `error`; null
          before the first result
        - `job`: the job's [privacy], `owner`: that of gossipd.toml
        - `taken`: the private steps on these data so far, by run
        - `declared`: an ε that the owner said was spent besides, `restored`: whether private
          training waits for the owner because the data directory is from a backup
        - `declared_by_script`: whether only the owner's training script knows of the limit
        - `uncounted`: what else has got into the job's model without a count: `script` (its
          steps), `import` (a file's weights)
        - `samples`, `batch_size`, `steps`, `rounds` of the job
        """
        node, posted = self._node, self._posted
        store = node.store
        meter, restored = await store.in_thread(
            lambda: [store.get(key) for key in (RESULT, RESTORED)]
        )
        by_run = await store.in_thread(declared, store)
        job = None if posted is None else posted.job
        causes = [] if posted is None else await store.in_thread(uncounted, store, posted.run)
        return {
            "meter": json.loads(meter) if meter else None,
            "run": None if posted is None else posted.run,
            "job": None if job is None else asdict(job.privacy),
            "owner": asdict(node.config.privacy),
            "taken": [asdict(one) for one in await store.in_thread(store.private_steps)],
            "declared": sum(by_run.values()),
            "declared_by_run": by_run,
            "restored": bool(restored),
            "declared_by_script": node.session.is_declared_by_script or SCRIPT in causes,
            "uncounted": causes,
            "samples": node.local.progress.samples,
            "batch_size": None if job is None else job.training.batch_size,
            "steps": None if job is None else job.training.local_steps,
            "rounds": None if job is None else job.training.rounds,
        }

    async def sent(self, days: float = 30.0, limit: int = 1000) -> dict[str, Any]:
        """What other peers were given in the last `days`, by hour, oldest first."""
        store, bounded = self._node.store, max(0, min(limit, MAX_ENTRIES))
        now = time.time()
        since = int((now - min(max(days, 0.0), now / 86400) * 86400) // HOUR_S)
        await self._node.local.sent.write()
        entries = await store.in_thread(store.sent, since, bounded)
        members = self._node.overlay.members
        rows = []
        for entry in entries:
            record = members.get(entry.peer)
            rows.append({**asdict(entry), "name": record.name if record is not None else ""})
        return {"sent": rows}

    async def confirm(self, epsilon: float) -> dict[str, Any]:
        """Say what was spent besides the counted steps, as ε, after a restore from a backup."""
        if not 0 <= epsilon < math.inf:
            message = f"epsilon must be 0 or more, not {epsilon}"
            raise job_invalid(message)
        store = self._node.store
        overlay, posted = self._node.overlay, self._posted
        if not overlay.links and len(overlay.members.live()) > 1:
            message = (
                "this peer has no connection yet, so it may not know the network's newest job, to"
                " which this belongs; try again when gossipctl status shows links"
            )
            raise refused(message)
        run = "" if posted is None else posted.run
        by_run = await store.in_thread(declared, store)
        by_run[run] = by_run.get(run, 0.0) + epsilon
        await store.in_thread(store.put, {DECLARED: json.dumps(by_run), RESTORED: ""})
        self._node.session.replan()
        self._node.report("privacy.confirmed", {"epsilon": epsilon, "run": run})
        return {"declared": sum(by_run.values())}

    async def reset(self) -> dict[str, Any]:
        """Count from 0 again. Only right if this peer has new data with other records."""
        store = self._node.store
        if self._node.local.progress.learner_pid is not None:
            message = (
                "the learner still has the old data; first gossipctl train stop, then replace the"
                " data, reset, and gossipctl train start"
            )
            raise refused(message)
        await store.in_thread(store.forget_private_steps, {DECLARED: "{}", RESTORED: ""})
        self._node.report("privacy.reset", {})
        return {"taken": []}
