"""Moves weights between a script and the segments that it shares with its learner.

The driver calls `take_correction` at a turn's start, `after_step` after each step, and `are_finite`
and `measure` at its end. The learner then asks for a `snapshot`, or for an `undo` if it rejects the
turn. `apply` loads the mixed model in one of three ways:
- without an overlap, the script has waited, and the segment `model` replaces its weights;
- with an overlap, the script has trained on. It adds `model` − `sent` to its weights, which keeps
  these steps. The segment `sent` has the weights from before the mixing;
- if the model is streamed, a result overwrites one fragment (`gossipd.script.transport.fragments`).

All processes call these methods. Those without the segments pass None in their place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

from gossipd.script.correction.gradients import GradientCorrection, WholeTurnCorrection
from gossipd.script.guard.outliers import ScriptGuard
from gossipd.script.guard.recovery import Recovery
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.buckets import Downloads
from gossipd.script.model.fingerprint import Fingerprint
from gossipd.script.model.pieces import Range
from gossipd.script.model.pruning import refuse_late_masks
from gossipd.script.model.tensors import Ranges, Tensors, Weights, dimension
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.model.unshared import UnsharedWatcher
from gossipd.script.optimization.slow_weights import (
    find_copies,
    hiding_copies,
    keeping_modes,
    make_equal,
    moving_along,
)
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Message
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.fragments import Fragments
from gossipd.script.transport.requests import Leg, Turn
from gossipd.script.turns.joint_model import ScoreCheck, fingerprint_of
from gossipd.script.turns.joint_statistics import JointStatistics
from gossipd.script.turns.mistakes import Mistakes

if TYPE_CHECKING:
    import torch


class Handover:
    """Writes what a script trains for the learner, and takes in the learner's model."""

    def __init__(
        self,
        trained: TrainedModel,
        optimizers: Optimizers | None,
        ranks: Ranks,
        correction: WholeTurnCorrection | None = None,
    ) -> None:
        """`trained` is the exchanged part of the script's model. `correction` is given only for a
        Flower client, which makes a new optimizer in each turn.
        """
        # Measures turns for the guard, and keeps the state that is needed to undo them.
        self._recovery = Recovery(trained, optimizers, ranks)
        self.guard = ScriptGuard(trained, self._recovery, ranks)
        self.statistics = JointStatistics(trained)
        self._trained = trained
        self._optimizers = optimizers
        self.mistakes = Mistakes(trained, optimizers)
        # Warns of tensors that change but are not exchanged. It exists only in the first process,
        # and only until `leave`.
        self._unshared_watcher: UnsharedWatcher | None = None
        self._ranks = ranks
        # A `GradientCorrection` for the `optimizers` is created when a learner first asks for it.
        self._correction: GradientCorrection | WholeTurnCorrection | None = correction
        # Whether any turn has had an overlap. Until then, the segment `sent` takes no memory.
        self._has_overlap = False
        self.leg: Leg | None = None  # of the last turn, if that is streamed
        self._fragments: Fragments | None = None  # of the attachment, if it can stream
        self._judges_fragment = False  # false if the guard has to look at all weights
        self._arrived: list[Range] = []  # the weights that were overwritten since the last turn
        self.loaded = Fingerprint()
        """The trained weights as gossipd has last loaded them."""
        self.reload_final: Callable[[], None] | None = None
        """After `finish`: loads the run's final model again, from the shared memory."""
        self._score_check = ScoreCheck(trained)

    @property
    def _weights(self) -> Weights:
        return self._trained.weights

    def exchanged(self) -> list[torch.Tensor]:
        return self._trained.exchanged()

    def writable(self) -> list[Any]:
        """Return the exchanged parameters, to be changed in place; [] if any of them cannot be."""
        return self._trained.writable()

    def on_attached(self, attachment: Attachment) -> None:
        """Prepare the checks that the learner's welcome message asks for."""
        self._has_overlap = False
        self.leg = None
        if isinstance(self._weights, Tensors):
            self._fragments = Fragments(self._weights, attachment, self._ranks, self._optimizers)
        if attachment.welcome.has_guard:
            self._recovery.on_attached(attachment)
        if attachment.welcome.has_secure_aggregation:
            # A layer that is unfrozen later is trained before it is exchanged. Other peers must not
            # see these steps, so its earlier values are kept and restored.
            self._trained.keep_originals()
        if (
            self._unshared_watcher is None
            and attachment.channel is not None  # this is the first process
            and self._trained.exchanged()
        ):
            self._unshared_watcher = UnsharedWatcher(self._trained, self._optimizers)

    def begin_turn(self, attachment: Attachment, turn: Turn) -> None:
        """Prepare for what the turn will hand over."""
        self.leg = turn.leg
        self.judge_whole_model()
        if turn.leg is None and turn.delay:
            self._expect_overlap(attachment)
        # Without an overlap, the run's steps are over, and no later step could show any harm.
        elif turn.leg is not None and (turn.delay or not turn.leg.steps):
            self._judges_fragment = True
            self._recovery.judge_only((turn.leg.weights, self._streamed))

    def schedule_statistics(self, attachment: Attachment, turn: Turn) -> None:
        buffers = attachment.welcome.exchanges_buffers
        self.statistics.begin_turn(
            turn.fixed_from, self._recovery.optimizers, exchanges_buffers=buffers
        )

    def judge_whole_model(self) -> None:
        """Let `are_finite` and `measure` look at all weights, even after a leg."""
        if self._judges_fragment:
            self._judges_fragment = False
            self._recovery.judge_only(None)

    @property
    def _streamed(self) -> Fragments:
        assert self._fragments is not None, "only torch's tensors are streamed"
        return self._fragments

    def after_turn(self) -> None:
        """Note that the weights are now trained on the owner's records. This replaces `after_step`
        for a Flower client, which trains a whole turn in one call.
        """
        self._trained.after_step()

    def after_optimizers(self) -> None:
        """Note that the optimizers have stepped, so that further writes are the script's own."""
        self._finish_correction()
        if self._fragments is not None:
            self._fragments.writes.after_wrappers()

    def on_guard_change(self) -> None:
        """Note that the guard has replaced the weights, and so the script's writes too."""
        if self._fragments is not None:
            self._fragments.writes.forget()

    def forget_flight(self) -> None:
        """Expect no result of a fragment."""
        if self._fragments is not None:
            self._fragments.forget_flight()

    def after_step(self) -> None:
        self._finish_correction()
        self._trained.after_step()
        self._recovery.after_step()
        self.mistakes.after_step()
        self.statistics.after_step()

    def _finish_correction(self) -> None:
        """The correction's own hook for the step's end may run later. It then does nothing."""
        if isinstance(self._correction, GradientCorrection):
            self._correction.after_step()

    def measure(self, attachment: Attachment) -> Message | None:
        """Return the norms by which the learner's guard judges a turn, such as how far the weights
        have moved; None without a guard.
        """
        return self._recovery.measure(attachment) if attachment.welcome.has_guard else None

    def forget_measurements(self) -> None:
        """Make `measure` read the weights anew: the script may have changed them since its step."""
        self._recovery.forget_change()

    def undo(self) -> None:
        """Restore the optimizers and the unexchanged tensors. `apply` has replaced the weights."""
        self._recovery.undo()

    def check_masks(self, attachment: Attachment) -> None:
        """Raise Refused if the script has pruned with a new mask. This looks once in a turn."""
        if attachment.welcome.exchanges_buffers and not (self.leg and self.leg.weights[0]):
            trained = self._trained
            exchanged = set(map(id, trained.exchanged()))
            refuse_late_masks(trained.modules, exchanged, trained.declared.personal())

    def has_new_layers(self) -> bool:
        """Check whether `has_grown` would be true, and change nothing."""
        return self._trained.has_new_layers()

    @property
    def needs_whole_turn(self) -> bool:
        """Whether the next turn must not be streamed."""
        return self.has_new_layers() or not (self._fragments is None or self._fragments.may_stream)

    def has_grown(self) -> bool:
        """Check whether the script has unfrozen further layers. If so, they are exchanged from now
        on, and the script must attach again.
        """
        has_grown = self._trained.has_grown()
        if has_grown:
            self.mistakes.forget_mixing()  # the next sample may come from another tensor
        return has_grown

    def are_finite(self, attachment: Attachment) -> bool:
        """Check whether all values that a snapshot would write are finite."""
        if self._judges_fragment and self.leg is not None:
            seems_finite = self._ranks.all(self._streamed.seem_finite(self.leg))
            return seems_finite or self._recovery.are_finite(attachment)
        return self._recovery.are_finite(attachment)

    def write_first(self, attachment: Attachment) -> None:
        """Write the weights from which the run starts."""
        model = attachment.segments.model if attachment.segments else None
        self._weights.write(model, buffers=attachment.welcome.exchanges_buffers)

    def snapshot(
        self, attachment: Attachment, steps: int, downloads: Downloads, *, ends: bool
    ) -> bool:
        """Write the weights to shared memory after a turn of `steps` steps. Also write the turn's
        mean gradient if the learner wants it, and return whether there is one. `ends` is true if
        the script trains no further. A fragment is complete only after the `downloads`.
        """
        self._keep_turn(attachment)
        correction = self._correction if attachment.welcome.corrects_gradients else None
        if self.leg is None:
            self._write_whole(attachment, steps)
            gradient = attachment.segments.gradient if attachment.segments else None
            return correction is not None and correction.write_mean(gradient)
        fragments = self._streamed
        buffers = attachment.welcome.exchanges_buffers
        fragments.write(self.leg, downloads, ends=ends, buffers=buffers)
        if correction is None:
            return False
        assert isinstance(correction, GradientCorrection)
        gradient = fragments.areas.gradient if fragments.areas else None
        return correction.write_part(self.leg.weights, gradient, fragments.shares, downloads)

    def finish_snapshot(self, downloads: Downloads) -> None:
        """Wait until all processes have written their shares."""
        downloads.finish()
        if self.leg is not None:
            self._streamed.shares.wait_for_all()

    def _keep_turn(self, attachment: Attachment) -> None:
        """The learner has accepted the turn, so the guard may later return to this state."""
        leg = self.leg
        if attachment.welcome.has_guard:
            self._recovery.keep(attachment)
            if leg is not None:
                self.guard.watch_statistics()
        self.mistakes.check_optimizer()
        if leg is not None and leg.weights[0]:  # the rest is done once in a turn
            return
        self.mistakes.check_replaced()
        if self._unshared_watcher is not None:
            self._unshared_watcher.after_turn()

    def _write_whole(self, attachment: Attachment, steps: int) -> None:
        self.forget_flight()
        segments = attachment.segments
        buffers = attachment.welcome.exchanges_buffers
        model = segments.model if segments else None
        has_moved = self._weights.write(model, buffers=buffers, is_loaded=True)
        if segments is None:  # the rest is done in the first process
            return
        if (sent := self._sent(attachment)) is not None:
            sent[:] = segments.model
        has_streamed_change = self._fragments is not None and self._fragments.has_moved
        self.mistakes.check_moving(steps, has_moved=has_moved or has_streamed_change)

    def _expect_overlap(self, attachment: Attachment) -> None:
        """Keep the segment `sent` up to date from now on."""
        segments = attachment.segments
        if not self._has_overlap and segments is not None and segments.sent is not None:
            segments.sent[:] = segments.model
        self._has_overlap = True

    def _sent(self, attachment: Attachment) -> memoryview | None:
        return attachment.segments.sent if attachment.segments and self._has_overlap else None

    def take_correction(self, attachment: Attachment, turn: Turn) -> None:
        """If the turn has no correction, the gradients are only added up for their mean."""
        arrived = self._arrived
        self._arrived = []
        if not attachment.welcome.corrects_gradients:
            return
        if self._correction is None:
            if self._optimizers is None:
                return
            parameters = self._trained.exchanged_parameters
            self._correction = GradientCorrection(self._optimizers, parameters, self._ranks)
        correction = self._correction
        segments = attachment.segments  # without them, this process gets all from the first one
        shared = None if segments is None else segments.correction
        # `in_place` lets the correction add up the gradients in the segments, which saves memory.
        # An overlap forbids that, because the learner uses them during its steps.
        in_place = None if self._has_overlap else segments
        if turn.leg is None:
            correction.begin_turn(shared if turn.corrected else None, in_place=in_place)
            return
        assert isinstance(correction, GradientCorrection)
        if turn.corrected or not correction.is_summing:
            correction.begin_legs(shared if turn.corrected else None, in_place=in_place)
            if segments is not None:
                segments.release_whole_turn(trained=dimension(self._weights.parameters))
        if turn.corrected:
            return
        fragments = self._streamed
        shared = None if fragments.segments is None else fragments.segments.correction
        for part in arrived:
            correction.take_result(part, shared, fragments.shares)
        if turn.leg.corrected[0] < turn.leg.corrected[1]:
            source = fragments.areas.correction if fragments.areas else None
            correction.correct_part(turn.leg.corrected, source, fragments.shares)
        fragments.shares.wait_for_all()

    def end_correction(self) -> None:
        """Drop the sum of the turn's gradients, and correct no gradient until the next turn."""
        if self._correction is not None:
            self._correction.end()

    def apply(self, attachment: Attachment, changed: Ranges | None, *, keeps_steps: bool) -> None:
        """Load the learner's mixed model into the script's weights.

        `changed` has the ranges of the vector to load; None loads all of it. `keeps_steps` is true
        if the script has taken steps since its snapshot.
        """
        segments = attachment.segments
        buffers = attachment.welcome.exchanges_buffers
        mixed = segments.model if segments is not None else None
        sent = self._sent(attachment)
        self.forget_flight()
        self._arrived = [(0, dimension(self._weights.parameters))]
        # Some optimizers keep their own copies of the weights, such as Lookahead's slow weights.
        # These move by as much as the weights. If the whole model is replaced, they become equal.
        with (
            self.mistakes.mixing(),
            self.statistics.mixing(changed),
            moving_along(self._optimizers),
        ):
            if keeps_steps and changed is not None:
                self._weights.add(mixed, sent, buffers=buffers, ranges=changed)
            else:
                self._weights.replace(mixed, buffers=buffers, ranges=changed)
        if changed is None:
            make_equal(self._optimizers)
        if mixed is not None and sent is not None:
            sent[:] = mixed  # later changes are relative to this model
        self.loaded = self._fingerprint()

    def apply_fragments(self, changed: Ranges) -> bool:
        """Overwrite these ranges of the script's weights by the joint model's. Returns whether they
        have the last fragment, with which a turn's exchange ends."""
        with (
            self.mistakes.mixing(),
            self.statistics.mixing(changed),
            moving_along(self._optimizers),
        ):
            arrived = self._streamed.load(changed)
        self._arrived += arrived
        return any(stop == dimension(self._weights.parameters) for _, stop in arrived)

    def _fingerprint(self) -> Fingerprint:
        return fingerprint_of(self._trained, self._all_optimizers)

    @property
    def _all_optimizers(self) -> list[Any]:
        return [] if self._optimizers is None else self._optimizers.with_wrappers

    @contextmanager
    def showing(self, attachment: Attachment, vector: memoryview | None) -> Iterator[None]:
        """Load another model for this block, and restore the script's weights afterwards."""
        buffers = attachment.welcome.exchanges_buffers
        own = None if vector is None else attachment.scratch.allocate(vector.nbytes)
        loaded = self.loaded
        with nullcontext() if self._fragments is None else self._fragments.writes.ignoring():
            self._weights.write(own, buffers=buffers)
            self._weights.replace(vector, buffers=buffers)
            self.loaded = self._fingerprint()
            try:
                yield
            finally:
                self._weights.replace(own, buffers=buffers)
                self.loaded = loaded

    def hiding_copies(self) -> AbstractContextManager[None]:
        """Return a context in which the optimizers' modes leave the weights as they are."""
        return hiding_copies(self._all_optimizers)

    def keeping_modes(self) -> AbstractContextManager[None]:
        """Return a context after which the optimizers' modes fit the weights again."""
        return keeping_modes(self._all_optimizers, self._fingerprint())

    def score(self, evaluate: Callable[[], Message]) -> Message:
        """Return the answer of `evaluate`, with scores only if they are of the current weights."""
        with self.hiding_copies():
            return self._score_check.checked(evaluate, self._fingerprint())

    def finish(self, attachment: Attachment | None) -> None:
        """Give the optimizers' copies of the weights the final values, and leave the job."""
        for copy in find_copies(self._all_optimizers):
            copy.make_equal()
        if attachment is not None:
            model = attachment.segments.model if attachment.segments else None
            buffers = attachment.welcome.exchanges_buffers
            self.reload_final = partial(self._weights.replace, model, buffers=buffers)
        self.leave()

    def leave(self) -> None:
        """Print the last warnings, because the script's steps no longer reach the network."""
        self.forget_flight()
        self.statistics.leave()
        unshared = self._unshared_watcher
        self._unshared_watcher = None
        if unshared is not None:
            unshared.finish()
