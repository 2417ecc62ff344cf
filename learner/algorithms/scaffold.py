"""SCAFFOLD without a server: correct each gradient before the optimizer sees it.

Theory of operation. Against client drift, each step adds a correction c to its gradient: the mean
gradient of all peers less the own one, as measured in the last round (Karimireddy et al.,
"SCAFFOLD", ICML 2020; on graphs: Liu, Lin, Koloskova & Stich, "Decentralized gradient tracking with
local steps", 2023). With d the mean of a round's own gradients, a peer sends the tracker t = d + λc
beside its model, and computes c ← λc + Σ_j W_ij (t_j − t_i). λ is `KEPT`. The corrections of all
peers add up to zero.

Adam normalizes gradients, so where a weight's own gradient is near zero, even a tiny c would move
it at full speed. So c is *capped*, for each weight, at a multiple of |d|. It also comes from the
last round, and may be out of date. So `scaffold_gains` weakens it where it keeps changing.

An *outer momentum* works over rounds instead of steps: each round repeats the fraction beta of
the mixed model's last move (Nesterov's method; Douillard et al., "DiLoCo", 2023). The momentum
follows the mixed model, so it has no owner's bias. The repeated move, the lookahead, is made in the
next round's first step. So a mixed model is a plain average, and keeps the bounds that a script
clamps to. `scaffold_outer` chooses beta, and the damping that shortens the change of a round.
`scaffold_state` has what a peer keeps from round to round.

Rules kept here:
- d comes from real gradients, and is divided by the steps that were really taken;
- a peer without a tracker says so in its message. It neither changes its partners' corrections nor
  its own, and only averages its model;
- a mean gradient far above the earlier ones, or above the partners', is not used. It may come from
  a bad record. Adam limits the harm at this peer, but it would spoil the partners' second moments;
- an old correction is dropped. So it begins at zero after a join, a restart or an absence;
- a peer that mixes with no other one trains as it would alone.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial

import torch
from torch import Tensor
from torch.nn.functional import pad

from learner.aggregation.mean import norm_of
from learner.aggregation.pieces import Chain, Computed, Vector, dense, read
from learner.algorithms.base import Algorithm, is_built_in
from learner.algorithms.round import Place, edit_pieces, map_places
from learner.algorithms.scaffold_gains import Gains
from learner.algorithms.scaffold_outer import (
    MIN_DAMPING,
    Evidence,
    agreement_of,
    next_damping_and_beta,
    shorten,
)
from learner.algorithms.scaffold_passes import KEPT, Passes, Vectors, WholePasses
from learner.algorithms.scaffold_state import OwnState, RoundWithState, SharedState, upgraded
from learner.job import settings as job
from learner.job.damping import UNKNOWN
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT, TRAINED_MODEL, exact
from learner.job.plans import overlap_share
from learner.model.fragments import Ranges, take_to_cpu
from learner.model.sent_values import SentValues
from learner.training.local_training import (
    Correction,
    CorrectsGradients,
    LocalTraining,
)

SAMPLE_VALUES = 1 << 15  # the most weights in a `sample_of`, on which the checks are computed
# A norm is "far above" another norm if it is this many times as large. A guess: healthy norms vary
# less.
MAX_JUMP = 10.0
# A mean gradient's norm is compared with a stored norm, which follows it but grows by at most this
# factor a round. So a lasting rise is accepted after some rounds, but a short one is not.
MAX_GROWTH = 2.0
MAX_AGE = 2  # the rounds for which a correction stays valid, so that it outlasts one missed round
# If mixing changes a tracker by less than this fraction of its norm, the peer had no partner.
# Rounding to bfloat16 alone can change a tracker that much.
ALONE = 2**-8
SHARE_ERROR = 1e-4  # the rounding error allowed in a sum of mixing weights
TINY = torch.finfo(torch.float32).tiny  # added to avoid log(0) and division by 0


class Scaffold(Algorithm):
    """The algorithm with the methods that users may override. `ScaffoldRound` does the work.

    Only a user's subclass is run through `local` and `mix` (see `round_of`). These build whole
    messages and new tensors, and so need more memory.
    """

    exchanged = ("model", "gradient")  # "gradient" is the tracker t
    scalars = (HAS_GRADIENT.name, LOG_NORM.name)
    takes_over = True
    only_averages = True

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        super().__init__(trainer, settings)
        self.incomplete_rounds = 0
        """The number of successive rounds in which this peer sent a tracker but a partner did not.
        In a simulation of many peers, this counts for the first peer.
        """

    def part(self, round: int) -> SentValues:
        """Return the layout of a message: the model, the scalars, and the tracker."""
        # A derived class may add its own scalars, before the two that this class has.
        extra_scalars = map(exact, self.scalars[:-2])
        fields = [TRAINED_MODEL, *extra_scalars, HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT]
        return SentValues.packed(self.fragments, fields)

    def models(self, messages: Tensor) -> Tensor:
        """Return the exchanged weights and buffers, with which each message begins."""
        return messages[:, : self.fragments.values]

    def local(self, round: int) -> Tensor:
        message = ScaffoldRound(self).snapshot(round)
        return dense(message, self.message_values)

    def mix(self, mixed: Tensor) -> None:
        ScaffoldRound(self, in_place=False).apply(mixed.cpu())

    def state(self, *, copy: bool = True) -> dict[str, Tensor]:
        state = super().state(copy=copy)
        if copy:
            # The rounds change the memory's tensors in place, so a copy needs clones of them.
            return state | {
                name: state[name].clone() for name in state if name.startswith("memory.")
            }
        state.pop("memory.gradient", None)  # a resumed round does not read it
        return state

    def restore(self, state: dict[str, Tensor]) -> None:
        super().restore(state)
        # The tensors will be changed in place, and may be views of a checkpoint's file.
        self.memory = upgraded({name: tensor.clone() for name, tensor in self.memory.items()})

    def savepoint(self, *, mixes: bool) -> Callable[[], None]:
        if mixes or self.trainer.fails_unchanged or not is_built_in(self):
            return super().savepoint(mixes=mixes)
        # The built-in steps change no tensor of the memory. So the base class's `state` is enough,
        # which does not clone these tensors.
        return partial(self.restore, super().state())


class ScaffoldRound(RoundWithState):
    """Runs the rounds of `scaffold`, piece by piece. A message is:

        | weights | averaged buffers | 1 if there is a tracker, else 0 | log ‖t‖, or 0 | tracker t |

    So in the mixed message, the third field is the total mixing weight of the peers with a tracker.
    """

    algorithm: Scaffold

    def __init__(self, algorithm: Scaffold, *, in_place: bool = True) -> None:
        """With `in_place`, `apply` overwrites the memory's tensors. Otherwise it replaces them by
        new tensors, as derived classes expect.
        """
        super().__init__(algorithm)
        assert isinstance(algorithm.trainer, CorrectsGradients)
        self._corrector: CorrectsGradients = algorithm.trainer
        self._in_place = in_place
        self._ranges = algorithm.exchanged_ranges

    # Before the exchange.

    def snapshot(self, round: int, *, copy: bool = True, span: int = 1) -> Vector:
        """Take the round's steps, and return the message. It is never a copy: it reads the model,
        the gradient and the correction on demand.
        """
        algorithm = self.algorithm
        self._begin(first_round=round - span + 1)
        self.correct_steps()
        is_damped = bool((step_factor_of(algorithm) < 1).any())
        is_due = is_damped and self.own.is_shortened is None
        with self._corrector.editing_result(self._shorten if is_due else None):
            # The method is private because a public name could clash with one in a user's class.
            algorithm._take_steps()  # noqa: SLF001
        gradient = self._corrector.take_mean_gradient()

        # A `Chain` concatenates vectors without a copy. It takes pairs (length, vector).
        model = [(part.stop - part.start, algorithm.x[:, part].cpu()) for part in self._ranges]
        if gradient is None:
            # There was no step, or its gradients are not known. Send the model, followed by zeros.
            count = len(algorithm.scalars) + self.weight_count
            return Chain([*model, (count, torch.zeros(()).expand(len(algorithm.x), count))])
        has_tracker = self._keep_gradient(gradient, round)
        tracker = self._own_tracker(has_tracker)
        norm = norm_of(tracker, self.weight_count, peers=len(gradient))
        log_norm = has_tracker * (norm + TINY).log()
        # A derived class's own scalars come first, and are filled with zeros here.
        scalars = pad(torch.cat([has_tracker, log_norm], 1), (len(algorithm.scalars) - 2, 0))
        return Chain([*model, (len(algorithm.scalars), scalars), (self.weight_count, tracker)])

    def _shorten(self, gradient: Tensor | None) -> None:
        """Shorten the change that the round's steps have made. A value whose lookahead the script
        has left out, as without a gradient in the first step, gets a part of it here.
        """
        algorithm = self.algorithm
        start = self.start.cpu()
        _, momentum = self._correction_and_momentum()
        damping = step_factor_of(algorithm)
        beta = self._beta_by_peer()
        if gradient is not None:
            gradient = self._weights_in(gradient)

        def shorten_piece(place: Place, x: Tensor) -> None:
            shorten(
                x,
                start=start[:, place.in_message],
                lookahead=beta * momentum[:, place.in_message].float(),
                gradient=None if gradient is None else gradient[:, place.in_message],
                damping=damping,
            )

        edit_pieces(shorten_piece, algorithm.trainer, self.weight_ranges)
        self.own = replace(self.own, is_shortened=torch.ones(len(start), 1))

    def _begin(self, first_round: int) -> None:
        """Drop what is out of date from the memory, and store the round's start."""
        own = self.own
        self.own = replace(own.without_message(), ahead_change=None)
        if own.round is not None:
            age = first_round - int(own.round[0])
            if not 0 <= age <= MAX_AGE:  # negative if the peer has gone back to an earlier round
                self.reset(SharedState(), OwnState())
        if self.shared.start is not None:  # from a joint model, or from a checkpoint of this round
            return
        start = self._copy_weights()
        # Steps that were taken during the last exchange are in the weights already. They belong to
        # this round's move, so the round starts from the weights without them.
        if own.ahead_change is not None:
            start -= own.ahead_change
        self.shared = replace(self.shared, start=start)

    def correct_steps(self) -> None:
        """Give the trainer the correction and the lookahead for its next steps."""
        self._corrector.correct_by(self._correction())

    def _correction(self) -> Correction | None:
        """Fill the trainer's buffers with what the steps add to their gradients and weights."""
        capped = self.own.capped
        beta = self.shared.beta
        if capped is None or beta is None:  # no exchange has produced a correction yet
            return None
        buffers = self._corrector.correction_buffers()
        buffers.gradient.copy_(capped)  # usually the same tensor, which costs nothing
        _, momentum = self._correction_and_momentum()

        def write_lookahead(place: Place) -> None:
            lookahead = buffers.lookahead[:, place.in_model]
            torch.mul(beta.cpu(), momentum[:, place.in_message], out=lookahead)

        map_places(write_lookahead, self.weight_ranges, peers=len(momentum))
        return buffers

    def _keep_gradient(self, gradient: Tensor, round: int) -> Tensor:
        """Store the round's mean gradient d in the memory, until `apply`.

        Return 1 for each peer whose gradient is *sound*, and else 0, as [n, 1]. A sound gradient is
        finite, and its norm is not far above the norm in earlier rounds. Any other gradient is
        stored as zeros.
        """
        gradient = self._weights_in(gradient)
        norm = norm_of(gradient, self.weight_count, peers=len(gradient))
        norm = norm.nan_to_num(math.inf, math.inf)
        # Without an earlier norm above 0, the gradient is compared with itself, and so passes.
        reference_norm = _or(self.own.norm, norm).cpu()
        reference_norm = torch.where(reference_norm > 0, reference_norm, norm)
        is_sound = norm.isfinite() & (norm <= MAX_JUMP * reference_norm)
        has_tracker = is_sound.to(gradient.dtype)
        self.own = replace(
            self.own,
            gradient=gradient if is_sound.all() else gradient.where(is_sound, 0.0),
            has_tracker=has_tracker,
            norm=torch.minimum(norm, MAX_GROWTH * reference_norm),
            round=torch.full((len(gradient), 1), round),
        )
        return has_tracker

    def _own_tracker(self, has_tracker: Tensor) -> Vector:
        """Return t = d + λc, or zeros for a peer whose gradient is not sound."""
        gradient = self._gradient()
        correction_factor = KEPT * has_tracker.cpu()
        correction, _ = self._correction_and_momentum()
        return Computed(
            lambda part: torch.addcmul(
                gradient[:, part], correction[:, part].float(), correction_factor
            )
        )

    def _take_steps_ahead(self, steps: int) -> None:
        """These steps use the old correction, and count towards the next round's mean gradient and
        move.
        """
        sent = self._copy_weights()
        self.correct_steps()
        self.algorithm.trainer.run(steps)
        self.own = replace(self.own, ahead_change=self._copy_weights().sub_(sent))

    # After the exchange.

    def apply(self, mixed: Vector) -> None:
        """Take the model from the `mixed` message, and compute the next round's correction and
        momentum.
        """
        if self.own.gradient is None and self.own.correction is None:
            # A peer without gradients only averages its model, and needs no further memory.
            self._put_model(mixed)
            self.algorithm.incomplete_rounds = 0
            self._follow_damping()
        else:
            self.update(WholePasses(self, mixed))
        self.shared = replace(self.shared, start=None)

    def _follow_damping(self) -> None:
        """Without evidence of its own, use the partners' damping, so that all count alike."""
        agreed = _or(self.own.agreed_damping, torch.tensor(UNKNOWN))
        step_factor = None
        if ((agreed > UNKNOWN) & (agreed < 1)).any():
            step_factor = agreed.where(agreed > UNKNOWN, 1.0).clamp(MIN_DAMPING, 1)
        self.own = replace(self.own.after_mixing(), step_factor=step_factor)

    def update(self, passes: Passes) -> None:
        """Run two passes over the weights, and choose the next turn's gains, damping and beta.

        The first pass stores the mean tracker in the lookahead's buffer, where it stays until the
        next `snapshot`. The second mixes the model, and updates the correction and the momentum.
        """
        algorithm = self.algorithm
        shared = self.shared
        own = self.own
        has_tracker = _or(own.has_tracker, torch.zeros(len(algorithm.x), 1)).cpu()
        tracker_share = passes.scalar(HAS_GRADIENT)  # the mixing weight of peers with a tracker

        # To save memory, Wt is stored in the lookahead's buffer. That is safe, because no step
        # reads the lookahead before the next `snapshot` has written it again.
        mean_tracker = self._corrector.correction_buffers().lookahead
        mean_norm = passes.mix_trackers(mean_tracker)
        mean_gradient = sample_of(mean_tracker, self.weight_ranges)
        has_partner = self._has_partner(passes, mean_gradient, tracker_share)
        # Detect a partner with a huge tracker. Such a tracker raises the norm of the mean, but
        # hardly raises the geometric mean of the norms. That mean is exp(mean of the logarithms),
        # taken over the peers that have a tracker.
        typical_norm = (passes.scalar(LOG_NORM) / (tracker_share + TINY)).exp()
        is_usable = has_partner & (mean_norm <= MAX_JUMP * typical_norm)
        mean_gradient = mean_gradient.where(is_usable, 0.0)

        vectors = self._vectors(mean_tracker)
        lookahead = self._beta_by_peer() * sample_of(vectors.momentum)
        origin = sample_of(vectors.start) + lookahead  # where the steps have begun
        # Without an own tracker or a usable mean, the correction only decays.
        gains = passes.update(vectors, tracker_share * is_usable * has_tracker)
        self._apply_gains(vectors.capped, gains, has_partner)

        model = sample_of(algorithm.x, self.weight_ranges)
        evidence = Evidence(
            is_usable=is_usable,
            agreement=agreement_of(mean_norm, tracker_share * typical_norm),
            mean_tracker=mean_gradient,
            last_mean_tracker=_or(shared.mean_gradient, torch.zeros_like(model)).cpu(),
            steps_move=model - origin,
            model=model,
        )
        damping, beta = next_damping_and_beta(
            _or(own.agreed_damping, damping_of(algorithm)),
            evidence,
            overlap_share=overlap_share(algorithm.settings),
        )

        # This peer has a tracker (1), but a partner has none (the share is below 1).
        is_incomplete = bool(has_tracker[0] > tracker_share[0] + SHARE_ERROR)
        algorithm.incomplete_rounds = algorithm.incomplete_rounds + 1 if is_incomplete else 0
        self.shared = replace(
            shared,
            momentum=vectors.momentum,
            beta=beta.to(vectors.momentum.dtype),
            mean_gradient=mean_gradient,
        )
        self.own = replace(
            own.after_mixing(),
            correction=vectors.correction,
            capped=vectors.capped,
            damping=damping,
            step_factor=damping.where(has_partner & (damping != UNKNOWN), 1.0),
        )

    def _has_partner(self, passes: Passes, mean_gradient: Tensor, tracker_share: Tensor) -> Tensor:
        """Whether the mean has the tracker of another peer, [n, 1]. `mean_gradient` is a sample."""
        if passes.tracker_count is not None:
            return torch.tensor([[passes.tracker_count > 1]])
        # Only the mean is known. Without a partner, it is the own tracker times its mixing weight.
        correction, _ = self._correction_and_momentum()
        own = KEPT * sample_of(correction) + sample_of(self._gradient())
        change = (mean_gradient - tracker_share * own).norm(dim=1, keepdim=True)
        has_partner: Tensor = change > ALONE * mean_gradient.norm(dim=1, keepdim=True)
        return has_partner

    def _apply_gains(self, capped: Tensor, gains: Gains, has_partner: Tensor) -> None:
        """Multiply each tensor's correction by its gain, or by 0 at a peer that is alone."""
        factors = gains.result(overlap_share(self.algorithm.settings)) * has_partner

        def multiply(place: Place) -> None:
            corrections = capped[:, place.in_model]
            for index, columns in gains.tensors_in(place.in_message):
                # For one peer, a scalar saves a float32 copy of the tensor.
                factor = factors[0, index] if len(factors) == 1 else factors[:, index, None]
                corrections[:, columns].mul_(factor)

        map_places(multiply, self.weight_ranges, peers=len(factors))

    def _gradient(self) -> Tensor:
        """Return the round's mean gradient d, or a view of zeros if it had none."""
        zeros = torch.zeros(()).expand(len(self.algorithm.x), self.weight_count)
        return _or(self.own.gradient, zeros).cpu()

    def apply_late(self, share: float | Tensor, sent: Vector, received: Vector) -> None:
        """Like `Round.apply_late`, but mix only the models, not the trackers. `share` is 0 for
        simulated peers that take no part.
        """
        weight_count = self.weight_count

        def mix(place: Place, x: Tensor) -> None:
            part = place.in_message
            is_buffer = part.start >= weight_count
            # The weights move by share·(received − sent), which keeps the steps taken since. A
            # buffer is averaged with its current value instead, so that a variance stays positive.
            x.add_(share * (read(received, part) - (x if is_buffer else read(sent, part))))

        edit_pieces(mix, self.algorithm.trainer, self._ranges)

    def savepoint(self, sent: Vector) -> Callable[[], None]:
        """Return a function that undoes `apply`. It puts back the model in the message `sent`. It
        empties the memory, because there is no copy of the memory to put back.
        """

        def undo() -> None:
            self.reset(SharedState(), OwnState())
            self._put_model(sent)

        return undo

    # The tensors.

    def _put_model(self, messages: Vector) -> None:
        def put(place: Place, x: Tensor) -> None:
            x.copy_(read(messages, place.in_message))

        edit_pieces(put, self.algorithm.trainer, self._ranges)

    def _weights_in(self, vectors: Tensor) -> Tensor:
        """Return the exchanged weights of [n, …] on the CPU, without a copy if possible."""
        ranges = self.weight_ranges
        return vectors[:, ranges[0]].cpu() if len(ranges) == 1 else take_to_cpu(vectors, ranges)

    def _copy_weights(self) -> Tensor:
        return take_to_cpu(self.algorithm.x, self.weight_ranges)

    def _beta_by_peer(self) -> Tensor:
        """Return the factor of this round's lookahead, float32 [n, 1]."""
        zeros = torch.zeros(len(self.algorithm.x), 1)
        return _or(self.shared.beta, zeros).to("cpu", torch.float32)

    def _correction_and_momentum(self) -> tuple[Tensor, Tensor]:
        """Return both on the CPU, for reading. Before the first exchange, each is a broadcast view
        of one zero, which needs no space.
        """
        correction = self.own.correction
        momentum = self.shared.momentum
        if correction is not None and momentum is not None:
            return correction.cpu(), momentum.cpu()
        like = self._corrector.correction_buffers().gradient  # gives the dtype and n
        zeros = like.new_zeros(()).expand(len(like), self.weight_count)
        return zeros, zeros

    def _vectors(self, mean_tracker: Tensor) -> Vectors:
        """Return the tensors of the second pass, which changes some of them in place."""
        correction, momentum = self._correction_and_momentum()
        capped = self._corrector.correction_buffers().gradient
        # Copy the tensors if the old ones must stay as they are, or are still views of one zero.
        are_initial_views = correction is momentum
        if not self._in_place or are_initial_views:
            correction = correction.clone(memory_format=torch.contiguous_format)
            momentum = momentum.clone(memory_format=torch.contiguous_format)
        return Vectors(
            start=self.start.cpu(),
            gradient=self._gradient(),
            correction=correction,
            momentum=momentum,
            capped=capped if self._in_place else torch.zeros_like(capped),
            mean_tracker=mean_tracker,
        )


def are_possible_scalars(has_tracker: float, log_norm: float, *, piece_norm: float) -> bool:
    """Whether a healthy peer can have sent these two scalars.

    `piece_norm` is the norm of one piece of the message's tracker. It cannot exceed the norm of the
    whole tracker, exp(`log_norm`), except by compression, for which MAX_JUMP leaves room.
    """
    max_log_norm = math.log(torch.finfo(torch.float32).max)
    is_in_range = has_tracker in (0, 1) and abs(log_norm) <= max_log_norm
    return is_in_range and piece_norm <= MAX_JUMP * math.exp(log_norm)


def damping_of(algorithm: Algorithm) -> Tensor:
    """Return the damping that each peer announces, [n, 1]; UNKNOWN for other algorithms."""
    return _scalar_of(algorithm, OwnState.of(algorithm.memory).damping, UNKNOWN)


def step_factor_of(algorithm: Algorithm) -> Tensor:
    """Return what the change of each peer's current or next turn is multiplied by, [n, 1]."""
    return _scalar_of(algorithm, OwnState.of(algorithm.memory).step_factor, 1.0)


def use_damping(algorithm: Algorithm, agreed: Tensor) -> None:
    """Before a round is mixed, tell `scaffold` the partners' `agreed` damping, [n, 1]."""
    if isinstance(algorithm, Scaffold):
        own = replace(OwnState.of(algorithm.memory), agreed_damping=agreed)
        algorithm.memory = own.into(algorithm.memory)


def _scalar_of(algorithm: Algorithm, stored: Tensor | None, default: float) -> Tensor:
    if isinstance(algorithm, Scaffold) and stored is not None:
        return stored.to("cpu", algorithm.x.dtype)
    return torch.full((len(algorithm.x), 1), default, dtype=algorithm.x.dtype)


def _or(stored: Tensor | None, default: Tensor) -> Tensor:
    return default if stored is None else stored


def sample_of(values: Tensor, ranges: Ranges | None = None) -> Tensor:
    """Copy evenly spaced columns of [n, …], or of its `ranges`, as float32 on the CPU."""
    parts = ranges or (slice(0, values.shape[1]),)
    columns = _sampled_columns(tuple((part.start, part.stop) for part in parts), SAMPLE_VALUES)
    return values.index_select(1, columns.to(values.device)).to("cpu", torch.float32)


@lru_cache(maxsize=2)
def _sampled_columns(ranges: tuple[tuple[int, int], ...], max_count: int) -> Tensor:
    starts, stops = torch.tensor(ranges).T
    ends = (stops - starts).cumsum(0)  # of each range, if they are joined
    count = int(ends[-1])
    sampled = min(count, max_count)
    joined = torch.arange(sampled) * count // max(1, sampled)
    columns: Tensor = joined + (stops - ends)[torch.searchsorted(ends, joined, right=True)]
    return columns
