"""Moves the joint state from a holder to an entrant (`learner.job.agreement`).

The *joint state* is the joint model with the algorithm's history (`learner.exchange.joint_state`).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

import trio

from daemon.job.exchange.downloads import SILENT_DONOR_S
from daemon.job.exchange.inbox import BYTES_PER_VALUE
from daemon.job.exchange.interface import Setup
from daemon.job.exchange.line_rates import STATE
from daemon.job.life import Activity, State
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed, run_in
from daemon.job.state.waiting import JUDGED_AFTER_S
from learner.protocol.channel import Buffer
from learner.protocol.messages import GiveJointState, JointStateMoved, TakeJointState
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# A joint state has the bytes of 1.5 models, and a few sampled values of other vectors.
MAX_MODELS = 2
MAX_SAMPLES_BYTES = 1 << 20


class JointStates:
    """Gives and fetches the joint states of one run."""

    def __init__(self, setup: Setup, *, min_rate: float) -> None:
        """A download below `min_rate` bytes a second is given up."""
        self._min_rate = min_rate
        self._setup = setup
        self._local = setup.local
        model_bytes = BYTES_PER_VALUE * setup.configured.fragment_values
        self._max_bytes = MAX_MODELS * model_bytes + MAX_SAMPLES_BYTES

    async def give(self, digest: str, number: int) -> Blob:
        """Return the state before exchange `number`. Raises FetchFailed."""
        setup = self._setup
        try:
            # Cancelling a command kills the learner, and the neighbour can cancel its request. So
            # the command runs in a task of its own.
            _, state = await run_in(
                setup.nursery, lambda: setup.learner.call(GiveJointState(digest), JointStateMoved)
            )
        except (LearnerFailed, LearnerDied) as error:
            raise FetchFailed(str(error)) from None
        return Blob(number, setup.configured.layout, 0, state)

    async def take(self, command: TakeJointState, holders: Sequence[str], number: int) -> bool:
        """Ask one holder after the other, and return whether the learner has the state now. Raises
        LearnerDied, and trio.TooSlowError if the state arrives below the minimum rate."""
        local = self._local
        for holder in holders:
            reason = f"fetching the joint model from {local.name_of(holder)}"
            try:
                with local.doing(Activity(State.TRAINING, reason)):
                    state = await self._download(holder, number)
                local.bytes_received += len(state)
                await self._setup.learner.call(command, JointStateMoved, [state])
            except (FetchFailed, LearnerFailed) as error:
                log.warning("no joint state from %s: %s", short(holder), error)
            else:
                log.info("entering exchange %d with the joint state of %s", number, short(holder))
                return True
        return False

    async def _download(self, holder: str, number: int) -> Buffer:
        """Return a holder's state. Raises FetchFailed if the holder offers none, and
        trio.TooSlowError if the bytes come too slowly."""
        offered_at = math.inf

        def check(offer: Offer) -> None:
            nonlocal offered_at
            if offer.size_bytes > self._max_bytes:
                raise FetchFailed(f"it offers {offer.size_bytes} bytes")
            offered_at = min(offered_at, trio.current_time())

        def progress(received: int, size: int) -> None:
            # Give up when the download is JUDGED_AFTER_S behind one at the minimum rate.
            due_at = offered_at + JUDGED_AFTER_S + received / self._min_rate
            scope.deadline = min(due_at, trio.current_time() + SILENT_DONOR_S)

        with trio.move_on_after(SILENT_DONOR_S) as scope:
            _, state = await self._local.overlay.fetch(
                holder, self._setup.run, STATE, number, check=check, progress=progress
            )
            return state
        raise FetchFailed("it does not answer") if offered_at == math.inf else trio.TooSlowError
