"""Gives a current model to a peer that joins a run, or has fallen behind.

The peer downloads its donors' models, starts from their average, and continues at their round. Four
methods do that. `start` finds the donors itself, when a learner starts, and retries. The others try
once with given donors: `join` before this peer's first round, `start_from` to catch up during the
run, and `take_final` after the last round. They differ only in the state that they show.

Rules kept here:
- a model's weight in the average is its number of training records × (1 + the rounds that trained
  it, earlier runs included);
- neighbours with another layout are not asked for their models;
- while there are donors, the peer does not start from its initial model;
- if b neighbours may be Byzantine (`max_byzantine`), more than b must agree on a round or a layout,
  and more than 2b models are needed: the robust average removes the b largest and b smallest
  values;
- with gossip.fragments, models are fetched and replaced by fragments, so that no process holds
  several models. If this fails in the middle, the fragments that were replaced stay;
- with an all-or-nothing exchange, the caller names only one donor. The peer continues at that
  model's round, even if the donor has moved on, because all members of a round have the same model.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence

import trio

from daemon.job.exchange.downloads import ModelDownloads
from daemon.job.exchange.inbox import BYTES_PER_VALUE, NEWEST
from daemon.job.life import BOOTSTRAPPING, TRAINING, Activity, State
from daemon.job.monitors.status_metrics import evaluate_last
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.round.counter import RoundCounter
from daemon.job.round.modes import exchange_of
from daemon.job.state.group import Group
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import TrainState
from daemon.job.state.neighbours import View
from daemon.job.state.status_keeper import Scope
from daemon.job.state.waiting import saving_s
from daemon.job.training import preparation
from gossipd.messages import Message
from gossipd.quantities import progress_in_words
from learner.job import reasons
from learner.job.settings import Job
from learner.protocol.channel import Buffer
from learner.protocol.messages import Bootstrap, Bootstrapped, Configured
from learner.protocol.shared_memory import Payload
from learner.protocol.tensors import MAX_BYTES, decode, differences
from learner.slices import training
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# How long a starting peer waits for its neighbours' states of training.
STATES_S = 3.0
# How long a peer without a trained model waits for neighbours that are loading a trained model.
LOADING_S = 120.0
RETRY_S = 1.0
# The name under which a neighbour fetches the names and shapes of a peer's tensors.
TENSORS = "tensors"
# If Byzantine neighbours are possible and too few neighbours have a model, the peer starts with its
# own model after this time, because the others may be waiting too.
TOO_FEW_DONORS_S = 15.0
WHOLE_MODEL = 0  # in place of a fragment's number; fragments are numbered from 1


class Bootstrapper:
    """Starts one run's learner at its neighbours' round."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        *,
        run: str,
        job: Job,
        configured: Configured,
        tensors: Payload,
        goes_first: Callable[[str], bool],
        stage: Scope,
        counter: RoundCounter,
        on_fetched: Callable[[Sequence[str], Buffer], None] = lambda donors, model: None,
    ) -> None:
        """`tensors` has the names and shapes of the model's tensors. `goes_first(peer)` says
        whether a neighbour's model wins over this peer's, if both begin at the same time.
        `on_fetched` is `Exchange.on_model_fetched`.
        """
        self.taken_from: Sequence[str] = ()
        """The donors of the last model that replaced this peer's."""
        self._failed_downloads = 0
        self._goes_first = goes_first
        self._stage = stage
        self._counter = counter
        self._on_fetched = on_fetched
        self._local = local
        self._learner = learner
        self._run = run
        self._configured = configured
        self._tensors = tensors
        self._max_byzantine = job.robust.liars if job.robust.active else 0
        self._rounds = job.training.rounds
        self._fragments = model_fragments(job)
        # The job names the preparation's version, or a script prepares the data itself.
        self._is_preparation_fixed = bool(job.data.preparation) or job.trains_script
        self._is_lockstep = exchange_of(job).lockstep  # partners wait for each other in each round
        self._is_all_or_nothing = exchange_of(job).is_all_or_nothing

    async def wait_for_neighbours(self, own_state: TrainState) -> None:
        """Wait a limited time until the neighbours have sent their states of training. A peer
        without a trained model also waits for neighbours that are loading theirs.

        Then calls `check_layout`, which may raise LearnerFailed.
        """
        view = self._local.view
        with trio.move_on_after(STATES_S):
            while not all_states_known(self._local.overlay, view, self._run):
                await self._local.changed()
        # A Byzantine neighbour could claim to be loading for ever, so robust jobs wait less long.
        loading_s = LOADING_S + saving_s(self._local.progress)
        with trio.move_on_after(TOO_FEW_DONORS_S if self._max_byzantine else loading_s):
            while own_state.trained == 0 and view.is_loading(self._run):
                await self._local.changed()
        await self.check_layout(own_state)

    async def check_layout(self, own_state: TrainState) -> None:
        """Check that this peer's model and preparation fit its neighbours'.

        Raises LearnerFailed of the kind "layout" if this peer is at round 0, and `of_other_layout`
        finds that it has to change its model.

        A peer without a trained model first adopts its neighbours' version of the preparation. It
        then raises LearnerFailed of the kind "anew", so that the learner loads the data again.
        """
        view = self._local.view
        max_byzantine = self._max_byzantine
        if not own_state.trained and not self._is_preparation_fixed:
            states = self._local.view.states().values()
            store = self._local.store
            if version := preparation.of_neighbours(own_state, states, max_byzantine=max_byzantine):
                # This stores the version, and always raises LearnerFailed.
                await store.in_thread(preparation.change, store, self._run, version)
        if own_state.round != 0:
            return
        if other := of_other_layout(view, own_state, self._goes_first, max_byzantine):
            difference = await self._difference_to(other)
            raise LearnerFailed("layout", difference, reason_code=reasons.MODEL)

    async def _difference_to(self, peer: str) -> Message:
        """Describe for the user how this peer's model differs from a neighbour's."""
        where = f"at {self._local.name_of(peer)}"
        if version := self._local.view.prepare_otherwise(self._local.train_state()).get(peer):
            own_version = self._local.progress.data.preparation
            return preparation.difference(self._local.name_of(peer), version, own_version)
        try:
            with trio.fail_after(STATES_S):
                _, peer_tensors = await self._local.overlay.fetch(
                    peer, self._run, TENSORS, NEWEST, check=_check_tensors
                )
            difference = differences(decode(self._tensors), decode(peer_tensors), where)
        except (FetchFailed, ValueError, trio.TooSlowError):
            state = self._local.view.state(peer)
            peer_layout = state.layout_text if state else "?"
            difference = f"it has {self._configured.layout_text}, {where} {peer_layout}"
        return Message(
            f"this peer's model is not the network's: {difference}.",
            "Use the same model code or script, options, classes and data shape as the other peers",
        )

    def round_of_less_trained(self, own_state: TrainState) -> int | None:
        """Return the neighbours' round if this peer should keep its own model and only jump to that
        round; otherwise None.

        That is the case if this peer has a model from an earlier run, which was trained for more
        rounds than the neighbours' models.
        """
        view = self._local.view
        donors = self._donors(min_round=1)
        # This applies only before this peer's first round, and needs at least one honest neighbour.
        if own_state.round or len(donors) <= self._max_byzantine:
            return None
        round = view.progress(self._run, max_byzantine=self._max_byzantine)
        donors_trained = round + max(map(view.earlier, donors))
        return round if own_state.trained > donors_trained else None

    async def start(self, own_state: TrainState) -> int | None:
        """Replace this peer's model by the average of the neighbours' trained models. If this peer
        has completed rounds of this run, only the models of its peers to follow are used. Returns
        the round to continue at; None if there are no such neighbours.
        """
        until = trio.current_time() + TOO_FEW_DONORS_S
        while donors := self._donors_at_start(own_state):
            if len(donors) <= 2 * self._max_byzantine:
                if trio.current_time() > until:
                    return None
                reason = f"{len(donors)} neighbours have a model, and {self._max_byzantine} may lie"
                self._stage.change(Activity(State.BOOTSTRAPPING, f"{reason}: waiting for more"))
            elif (started := await self.join(donors)) is not None:
                return started
            elif self._max_byzantine and trio.current_time() > until:
                return None  # too few models arrived
            with trio.move_on_after(RETRY_S):
                await self._local.changed()
        return None

    def _donors_at_start(self, own_state: TrainState) -> tuple[str, ...]:
        """Return the neighbours whose models may replace the model that this peer has loaded."""
        if own_state.round:
            return self.peers_to_follow(own_state, lead=1)
        # A model of an earlier run is replaced only by models that have a round of this run. An
        # untrained model is replaced by any trained model.
        return self._donors(min_round=1 if own_state.trained else 0)

    def peers_to_follow(self, own_state: TrainState, *, lead: int) -> tuple[str, ...]:
        """Return the peers to follow; empty if all of them may be Byzantine.

        `lead` is how many rounds a neighbour may be ahead before this peer counts as left behind.
        """
        peers = self._local.view.peers_to_follow(own_state, lead=lead, rounds=self._rounds)
        # After a network split, the peers to follow can be at an earlier round. Do not go back in
        # async mode, where slower peers are behind anyway, or if this peer has only dropped out for
        # a while, as by a pause.
        if not self._is_lockstep or self._local.progress.position.has_dropped_out:
            peers = {peer: round for peer, round in peers.items() if round > own_state.round}
        return tuple(peers) if len(peers) > self._max_byzantine else ()

    def take_up_round(self, peers: Sequence[str], *, at_least: int = 0) -> int:
        """Jump to the round of the `peers` to follow, and return that round.

        `at_least` is the round of the models that they sent; they may have continued since.
        """
        # Skip the b highest rounds, which may be false.
        followed = sorted(peers, key=self._local.view.round_of, reverse=True)[self._max_byzantine]
        return self._counter.follow(followed, at_least=at_least)

    async def join(self, donors: Sequence[str]) -> int | None:
        """Call `start_from` for a peer that has not begun to train. Its state becomes
        `bootstrapping` even if no model arrives.
        """
        self._stage.change(BOOTSTRAPPING)
        return await self.start_from(donors)

    async def start_from(self, donors: Sequence[str]) -> int | None:
        """Replace the model by the donors' average. The state is then `bootstrapping` until the
        loop goes on.

        Returns the round to continue at; None if too few models arrived or they cannot be used.
        """
        return await self._take_average(donors, then=BOOTSTRAPPING)

    async def take_final(self, donors: Sequence[str]) -> int | None:
        """Replace the model as `start_from` does, but after the last round. The state is then
        `training` until the run has concluded.
        """
        return await self._take_average(donors, then=TRAINING)

    async def _take_average(self, donors: Sequence[str], *, then: Activity) -> int | None:
        if len(donors) <= 2 * self._max_byzantine:
            return None
        with self._local.doing(BOOTSTRAPPING) as status:
            round = await self._replace_model(donors, status)
            if round is not None:
                self._stage.change(then)
        return round

    async def _replace_model(self, donors: Sequence[str], status: Scope) -> int | None:
        """Return the round to which this peer has jumped; None if too few models arrived."""
        self._local.progress.start.fetched_bytes = 0
        # Holders all have the same model, so ask only one. After a failure, the next call asks
        # another.
        if holders := self._holders_among(donors):
            donors = [holders[self._failed_downloads % len(holders)]]
        for fragment in self._fragments:
            replaced = await self._replace_fragment(donors, fragment, status)
            if replaced is None:
                self._failed_downloads += 1
                return None
            # The next fragment is fetched only from the donors that have delivered this fragment.
            donors, command, reply = replaced
        self.taken_from = donors
        self._local.contribution.on_replaced()
        if self._configured.keeps_sum:
            # The algorithm keeps a sum over all peers, as gradient tracking does, and this peer has
            # lost its summand. Publishing a new member entry makes all peers restart that sum.
            self._local.overlay.describe_me()
        if self._is_all_or_nothing:
            round = command.round
            self._counter.jump_to(round)
        else:
            round = self.take_up_round(donors, at_least=command.round)
        results = {"accuracy": reply.accuracy, "test_loss": reply.test_loss}
        self._counter.on_model_replaced(earlier=command.earlier)
        self._counter.on_counted(command.training)
        await evaluate_last(self._local, self._learner)
        data = {"round": round, **results, "neighbours": sorted(donors)}
        self._local.report("train.bootstrapped", data)
        return round

    def _holders_among(self, donors: Sequence[str]) -> list[str]:
        """Return the donors that are in a history, and so have one joint model."""
        notes = {peer: self._local.view.history(peer) for peer in donors}
        return [peer for peer, note in notes.items() if note is not None and note.status.is_open]

    async def _replace_fragment(
        self, donors: Sequence[str], fragment: int, status: Scope
    ) -> tuple[Sequence[str], Bootstrap, Bootstrapped] | None:
        """Replace one fragment of this peer's model, or the WHOLE_MODEL, by the average of the
        donors' fragments.

        Returns the donors whose models arrived, the command to the learner, and its reply. Returns
        None if too few models arrived, or they cannot be used.
        """
        configured = self._configured
        start = self._local.progress.start
        previous_fragments_bytes = start.fetched_bytes
        value_count = configured.fragment_values if fragment else configured.dimension

        def on_progress(received_bytes: int) -> None:
            start.fetched_bytes = previous_fragments_bytes + received_bytes
            size_bytes = BYTES_PER_VALUE * value_count * len(self._fragments)
            if progress := progress_in_words(start.fetched_bytes, size_bytes):
                reason = f"fetching the model from {self._local.names_of(donors)}{progress}"
                status.change(Activity(State.BOOTSTRAPPING, reason))

        view = self._local.view
        counts_before = {peer: view.training(peer) for peer in donors}
        models = await ModelDownloads(
            self._local.overlay,
            donors,
            run=self._run,
            layout=configured.layout,
            size_bytes=BYTES_PER_VALUE * value_count,
            rounds=self._rounds,
            max_byzantine=self._max_byzantine,
            refuse=self._local.trust.refuse,
            fragment=fragment,
            on_progress=on_progress,
        ).run()
        self._local.bytes_received += sum(len(donation.model) for donation in models.values())
        if len(models) <= 2 * self._max_byzantine:
            return None
        newest_round = self._highest_credible(donation.round for donation in models.values())
        if self._is_all_or_nothing and newest_round < self._local.progress.position.round:
            return None  # the donor has gone back to a checkpoint since it told its round
        # A donor may have trained on during the download. Its model lacks that training.
        counts = [
            counts_before[peer] if view.round_of(peer) > donation.round else view.training(peer)
            for peer, donation in models.items()
        ]
        weights = tuple(donation.weight(view.earlier(peer)) for peer, donation in models.items())
        earlier_rounds = self._highest_credible(map(view.earlier, models))
        payload: list[Payload] = [donation.model for donation in models.values()]
        is_last = fragment == self._fragments[-1]
        command = Bootstrap(
            round=newest_round,
            weights=weights,
            earlier=earlier_rounds,
            fragment=fragment,
            is_last=is_last,
            training=training.possible(self._highest_credible(counts), round=newest_round),
        )
        try:
            reply, _ = await self._learner.call(command, Bootstrapped, payload)
        except LearnerFailed as error:
            log.warning("the neighbours' models cannot be used: %s", error)
            return None
        if len(self._fragments) == 1:
            self._on_fetched(tuple(models), models[min(models)].model)
        return tuple(models), command, reply

    def _highest_credible(self, claims: Iterable[int]) -> int:
        """Return the highest of the donors' claims, apart from the b highest, which may be lies."""
        return sorted(claims, reverse=True)[self._max_byzantine]

    def _donors(self, min_round: int) -> tuple[str, ...]:
        return self._local.view.donors(self._local.train_state(), min_round)


def model_fragments(job: Job) -> tuple[int, ...]:
    """Return the numbers of the fragments in which a job's models are fetched, or only
    WHOLE_MODEL. With `model.personal`, the shared layers are one fragment.
    """
    count = job.gossip.fragments
    return tuple(range(1, count + 1)) if count > 1 or job.model.personal else (WHOLE_MODEL,)


def all_states_known(overlay: Group, view: View, run: str) -> bool:
    """Whether all neighbours with a learner have sent their states in this run."""
    table = overlay.members
    learners = {
        peer
        for peer in overlay.graph.wanted
        if (entry := table.get(peer)) is not None and entry.learner
    }
    known = {peer for peer, state in view.states().items() if state.run == run}
    return {peer for peer in learners if not view.is_blocked(peer)} <= known


def of_other_layout(
    view: View, own_state: TrainState, goes_first: Callable[[str], bool], max_byzantine: int = 0
) -> str | None:
    """Return a neighbour with an incompatible model if this peer has to change its own; else None.

    It has to if more than `max_byzantine` neighbours have precedence over it, and none of their
    models is compatible. A neighbour has precedence if it `goes_first`, has a trained model, or has
    begun while this peer has not.
    """
    has_begun = own_state.life.gives_model
    states = {
        peer: state
        for peer, state in view.states().items()
        if state.run == own_state.run
        and state.layout
        and (goes_first(peer) or state.trained or (state.life.gives_model and not has_begun))
    }
    if len(states) <= max_byzantine or any(own_state.fits(state) for state in states.values()):
        return None
    return next(iter(states))


def _check_tensors(offer: Offer) -> None:
    if offer.size_bytes > MAX_BYTES:
        raise FetchFailed(f"a list of tensors with {offer.size_bytes} bytes")
