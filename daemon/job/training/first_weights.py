"""Chooses the first weights for a new run of scripts.

Scripts choose their initial weights themselves, and models that begin differently cannot be
averaged well. So all peers copy the weights of one donor.

Rules kept here:
- the donor is the leader, because its script may have a pretrained model. If the leader has no
  script, the donor is the live member with the lowest id;
- the leader's script is awaited for LEADER_S, and as long as training could not begin anyway;
- if a neighbour has already begun to train, it is the donor, even for the leader. It would not
  change its model any more;
- with possible Byzantine neighbours, no peer's weights are taken. The scripts then have to start
  from the same weights by themselves;
- with an all-or-nothing exchange, a script's own weights are used only when enough scripts are
  there to train, and no neighbour has begun;
- a donor sends the hash of its weights. A peer whose own weights have that hash, from the same seed
  or pretrained model, fetches nothing. It never sends the hash of weights that it discards;
- with differential privacy or secure aggregation, no hash is sent and all peers fetch. A peer that
  skipped the fetch would reveal that it has the donor's weights;
- a run with a parent never begins from a script's own weights. A peer that lacks the parent's model
  waits for a donor, and is refused if none can come;
- a script that has trained, as one that loads its own checkpoint, may give no first weights to a
  job that protects its records. It is refused only if it would be the donor, and may try again;
- a script whose weights are replaced is told whose weights it got, and the status says so.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.job.life import Activity, State
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import TrainState
from daemon.job.state.run_table import number_or_id
from daemon.job.state.waiting import copying_s
from daemon.job.training.bootstrap import all_states_known
from learner.job.settings import Job
from learner.protocol.messages import HashModel, ModelHashed, ScriptTold, TellScript
from overlay.wire.entries import State as MemberState

# How long to wait for the leader's script. A guess at how long a script needs to load a pretrained
# model and its data. The leader may have no script.
LEADER_S = 120.0
# How long a script waits for the weights of the member with the lowest id; it may have no script.
LOWEST_ID_S = 10.0
RETRY_S = 1.0
MAX_NAMED = 3  # members in a sentence
STORED = "first_weights"  # the store's key for the status text about the first weights
SILENT_WAIT = ""  # in place of a reason: wait, but show no reason in the status
WAITS_FOR_PARENT = "waiting for a neighbour that has the model of the run's parent"
LACKS_PARENT = (
    "this run begins from the model of run {}, which is not stored here or has other layers than"
    " this script's. Use that run's script and values; gossipctl job runs shows them"
)
HAS_TRAINED = (
    "it has trained its model already, and no neighbour has a model of this run. So all members"
    " would get these weights, in spite of the job's [privacy]. Start the script without its"
    " checkpoint, and attach before its first backward pass (a client of Flower: give"
    " `parameters`). If the weights have seen public data only, load them without the optimizer's"
    " state. Or start it as it is, when a member that has the run's model is online"
)
# States of a leader whose script may still attach.
EXPECTED = (State.IDLE, State.STARTING, State.NO_SCRIPT, State.FAILED)

# Replaces this peer's model by that of the given donors. Returns the model's round, or None if the
# model did not arrive.
StartFrom = Callable[[Sequence[str]], Awaitable[int | None]]


class FirstWeights:
    """Chooses the first weights of one run at this peer, and tells its script and its owner."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        *,
        run: str,
        job: Job,
        leader: str | None,
        awaits_weights: bool,
    ) -> None:
        """`leader` is None in a network without certificates. `awaits_weights` is as in
        `Configured`."""
        self._local = local
        self._learner = learner
        self._run = run
        self._job = job
        self._leader = leader
        self._awaits_weights = awaits_weights
        self._me = local.overlay.my_id
        # After a restart, the status says again whose weights this run has started from.
        stored = json.loads(local.store.get(STORED, "{}")) if job.trains_script else {}
        local.progress.start.first_weights = stored["text"] if stored.get("run") == run else ""
        local.progress.start.refusal = ""
        self.withdraw_hash()

    def withdraw_hash(self) -> None:
        """Stop telling the neighbours the hash of the first weights, because this peer's model may
        have changed.
        """
        if self._local.progress.start.first_sha256:
            self._local.progress.start.first_sha256 = ""
            self._local.send_state()

    def goes_first(self, peer: str) -> bool:
        """Whether a neighbour's model wins over this peer's, if both begin at the same time."""
        involves_leader = self._job.trains_script and self._leader in (peer, self._me)
        if involves_leader:
            return peer == self._leader
        return peer < self._me  # the lower id wins

    async def choose(self, start_from: StartFrom, *, is_all_or_nothing: bool = False) -> None:
        """Take a neighbour's weights, or wait until it is clear that this peer's own weights are
        the first weights.
        """
        local = self._local
        began = trio.current_time()
        # Tell the neighbours that this peer's script is attached. They see that from the layout in
        # the state, which is empty without a script.
        local.send_state()
        trusts_no_donor = self._job.robust.active and self._job.robust.liars
        parent = self._job.experiment.parent
        if parent and (trusts_no_donor or self._leader == self._me):
            reason = LACKS_PARENT.format(parent)
            await self._learner.call(TellScript("refuse", reason), ScriptTold)
            raise LearnerFailed("layout", reason)
        if trusts_no_donor:
            await self._keep_own_weights(sha256="")  # any donor could be Byzantine
            return
        own_sha256 = await self._hash()
        while True:
            # A neighbour that has begun is the donor, even if its weights are still untrained.
            begun_neighbours = local.view.donors(local.train_state(), min_round=0, trained=False)
            donors = sorted(begun_neighbours, key=lambda peer: peer != self._leader)
            donors_to_try = donors if is_all_or_nothing else donors[:1]
            for donor in donors_to_try:
                if own_sha256 and own_sha256 == self._hash_at(donor):
                    local.progress.start.first_sha256 = own_sha256
                    self._show(f"those of this peer's script, the same as {local.name_of(donor)}'s")
                    return
                if await start_from([donor]) is not None:
                    local.progress.start.first_sha256 = await self._hash()
                    await self.on_replaced(f"those of {self._describe_donor(donor)}")
                    return
            # If there is no reason to show for a wait (None or SILENT_WAIT), an all-or-nothing
            # exchange may have one of its own.
            wait_reason = self._why_wait(trio.current_time() - began)
            if is_all_or_nothing and not wait_reason:
                wait_reason = self._why_not_joint_yet(donors) or wait_reason
            if wait_reason is None and not parent:
                break
            if wait_reason is None:
                wait_reason = WAITS_FOR_PARENT
            is_starting = local.progress.state is State.STARTING
            activity = Activity(State.STARTING, wait_reason) if is_starting else None
            with local.doing(activity), trio.move_on_after(RETRY_S):
                await local.changed()
        await self._keep_own_weights(sha256=own_sha256)

    async def _keep_own_weights(self, *, sha256: str) -> None:
        """Raises LearnerFailed (anew) if the learner has none. The next one takes any script."""
        if self._awaits_weights:
            script, _ = await self._learner.call(TellScript(""), ScriptTold)
            if script.must_withhold:  # else another script has come, which attaches again
                await self._learner.call(TellScript("refuse", HAS_TRAINED), ScriptTold)
                self._local.progress.start.refusal = HAS_TRAINED
            raise LearnerFailed("anew", "the run needs first weights")
        self._local.progress.start.first_sha256 = sha256
        self._show("those of this peer's script")

    async def _hash(self) -> str:
        """Return the hash of the weights that this peer exchanges; '' in a job that compares no
        hashes.
        """
        if self._job.privacy.active or self._job.privacy.secure_aggregation:
            return ""
        hashed, _ = await self._learner.call(HashModel(), ModelHashed)
        return hashed.shared_sha256

    def _hash_at(self, donor: str) -> str:
        """Return the hash of a donor's first weights; '' once it has completed a round."""
        view = self._local.view
        state = view.state(donor)
        return "" if state is None or view.round_of(donor) else state.first_sha256

    async def on_joined(self, donors: Sequence[str], round: int) -> None:
        """Tell the script and the status that this peer starts from the average of the donors'
        trained models.
        """
        names = sorted(map(self._local.name_of, donors))
        more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
        when = f"after round {round}" if round else "of an earlier run"
        await self.on_replaced(f"the model {when}, from {', '.join(names[:MAX_NAMED])}{more}")

    async def on_continued(self, run: str, model: str) -> None:
        """Tell the script and the status that the learner has a `model` of an earlier run."""
        experiment = self._job.experiment
        name = number_or_id(self._local.run_table, run)
        if run == experiment.parent:
            which = "best" if experiment.parent_best else "last"
            await self.on_replaced(f"the {which} model of run {name}")
        else:
            await self.on_replaced(
                f"{model} of run {name}. To start anew, submit the job with --fresh"
            )

    async def on_replaced(self, by: str) -> None:
        """Tell the script and the status that the weights are replaced `by`, for example, "those of
        Alice"."""
        if self._job.trains_script:
            self._show(by)
            with contextlib.suppress(LearnerFailed):  # the status shows the same text
                command = TellScript("say", f"this script's weights are replaced by {by}")
                await self._learner.call(command, ScriptTold)

    def _show(self, text: str) -> None:
        self._local.progress.start.first_weights = text
        self._local.remember({STORED: json.dumps({"run": self._run, "text": text})})

    def _describe_donor(self, donor: str) -> str:
        name = self._local.name_of(donor)
        if donor == self._leader:
            return f"{name}, who founded the run"
        if self._leader == self._me:
            return (
                f"{name}, who had begun before this script attached. To start from your own, submit"
                " the job again with --fresh and a higher training.min_peers"
            )
        return name

    def _why_wait(self, waited_s: float) -> str | None:
        """Return None if this peer need not wait, and can use its own weights.

        Otherwise return the reason for the wait, to be shown in the status, or SILENT_WAIT.
        """
        overlay = self._local.overlay
        own_state = self._local.train_state()
        states = {
            peer: state
            for peer, state in self._local.view.states().items()
            if state.run == self._run
        }
        # The neighbours whose scripts are attached, and have a model that fits this peer's.
        ready = {peer for peer, state in states.items() if state.layout and own_state.fits(state)}
        if any(states[peer].life is State.BOOTSTRAPPING for peer in ready):
            return SILENT_WAIT  # that peer is fetching a model, so a neighbour of it has begun
        if self._leader == self._me:
            return None
        if reason := self._why_wait_for_leader(states, ready, waited_s):
            return reason
        # The leader is not awaited, so the lowest id wins. At first, wait for any live member with
        # a lower id. After LOWEST_ID_S, wait only for those whose scripts are attached.
        live = {entry.peer_id for entry in overlay.members.live() if entry.learner}
        others = ready if waited_s > LOWEST_ID_S else live
        return SILENT_WAIT if any(peer < self._me for peer in others) else None

    def _why_not_joint_yet(self, begun: Sequence[str]) -> str:
        """Say why this script's weights must not become the joint model yet; '' if they may.

        `begun` are the neighbours that have begun to train. Without them, enough scripts must be
        here. Otherwise a peer that was restored from a backup, and cannot reach the others, could
        publish weights that were trained on its data.
        """
        local = self._local
        if begun:
            return f"waiting for the joint model from {local.name_of(begun[0])}"
        if self._awaits_weights and all_states_known(local.overlay, local.view, self._run):
            return ""  # no neighbour has a model, so the refusal need not wait for their scripts
        states = local.view.states().values()
        present = 1 + sum(state.run == self._run and bool(state.layout) for state in states)
        needed = self._job.peers_needed
        return f"{present} of at least {needed} scripts are here" if present < needed else ""

    def _why_wait_for_leader(
        self, states: dict[str, TrainState], ready: set[str], waited_s: float
    ) -> str:
        """Say why this peer waits for the leader's script; '' if it does not wait.

        `states` are those of the neighbours in this run. `ready` are the neighbours whose scripts
        are attached with a fitting model.
        """
        local = self._local
        overlay = self._local.overlay
        leader = self._leader
        learner_ids = {
            member.entry.peer_id
            for member in overlay.members.members()
            if member.entry.learner and member.state not in (MemberState.LEFT, MemberState.REVOKED)
        }
        # First the cases in which the leader cannot be the donor.
        if leader is None or leader not in learner_ids or local.trust.blocks(leader):
            return ""
        state = states.get(leader)
        if state is not None and state.layout and leader not in ready:
            return ""  # the leader's model does not fit this peer's
        reason = f"waiting for the first weights from the script of {local.name_of(leader)}"
        # The leader's script is attached, and is about to begin.
        if leader in ready and states[leader].life is State.STARTING:
            return reason
        # While training could not begin anyway (too few peers, or a pause), waiting costs nothing.
        # Members without a link to this peer are counted as present, because their state is
        # unknown.
        live = set(filter(overlay.members.is_live, learner_ids)) - {self._me}
        present = 1 + sum(peer in ready or peer not in overlay.links for peer in live)
        if present < (needed := self._job.peers_needed):
            return f"{reason}; {present} of at least {needed} peers are here"
        if local.pause:
            return f"{reason}; training is paused {local.pause}"
        may_come = leader in live and (state is None or state.life in EXPECTED)
        limit_s = LEADER_S + copying_s(local.progress.model.size_bytes)
        return f"{reason}, at most {limit_s:g} s" if may_come and waited_s < limit_s else ""
