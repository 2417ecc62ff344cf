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
`scaffold_rule` has the arithmetic, and `scaffold_state` what a peer keeps from round to round.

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

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import torch
from torch import Tensor
from torch.nn.functional import pad

from learner.aggregation.pieces import Chain, Vector, dense, read
from learner.algorithms.base import Algorithm, is_built_in
from learner.algorithms.round import Place, Round, edit_pieces, map_places
from learner.algorithms.scaffold_outer import (
    MIN_DAMPING,
)
from learner.algorithms.scaffold_passes import WholePasses
from learner.algorithms.scaffold_rule import ScaffoldRule
from learner.algorithms.scaffold_state import OwnState, upgraded
from learner.algorithms.views import WholeView
from learner.job import settings as job
from learner.job.damping import UNKNOWN
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT, TRAINED_MODEL, exact
from learner.model.fragments import take_to_cpu
from learner.model.sent_values import SentValues
from learner.training.local_training import (
    Correction,
    LocalTraining,
)

MAX_AGE = 2  # the rounds for which a correction stays valid, so that it outlasts one missed round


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


class ScaffoldRound(Round):
    """Runs the rounds of `scaffold`, piece by piece. A message is:

        | weights | averaged buffers | 1 if there is a tracker, else 0 | log ‖t‖, or 0 | tracker t |

    So in the mixed message, the third field is the total mixing weight of the peers with a tracker.
    """

    algorithm: Scaffold

    def __init__(self, algorithm: Scaffold, *, in_place: bool = True) -> None:
        """`in_place` is that of `ScaffoldRule`."""
        super().__init__(algorithm)
        self._view = WholeView(algorithm)
        self._rule = ScaffoldRule(self._view, in_place=in_place)

    # Before the exchange.

    def snapshot(self, round: int, *, copy: bool = True, span: int = 1) -> Vector:
        """Take the round's steps, and return the message. It is never a copy: it reads the model,
        the gradient and the correction on demand.
        """
        algorithm = self.algorithm
        self._begin(first_round=round - span + 1)
        self.correct_steps()
        edit = self._rule.shorten if self._rule.must_shorten else None
        with self._view.corrector.editing_result(edit):
            # The method is private because a public name could clash with one in a user's class.
            algorithm._take_steps()  # noqa: SLF001
        gradient = self._view.corrector.take_mean_gradient()

        # A `Chain` concatenates vectors without a copy. It takes pairs (length, vector).
        model = [(part.stop - part.start, algorithm.x[:, part].cpu()) for part in self._view.ranges]
        if gradient is None:
            # There was no step, or its gradients are not known. Send the model, followed by zeros.
            count = len(algorithm.scalars) + self._view.weight_count
            return Chain([*model, (count, torch.zeros(()).expand(len(algorithm.x), count))])
        scalars, tracker = self._rule.take_turn(gradient, round)
        # A derived class's own scalars come first, and are filled with zeros here.
        scalars = pad(scalars, (len(algorithm.scalars) - 2, 0))
        return Chain(
            [*model, (len(algorithm.scalars), scalars), (self._view.weight_count, tracker)]
        )

    def _begin(self, first_round: int) -> None:
        """Drop what is out of date from the memory, and store the round's start."""
        own = self._view.own
        self._view.own = replace(own.without_message(), ahead_change=None)
        if own.round is not None:
            age = first_round - int(own.round[0])
            if not 0 <= age <= MAX_AGE:  # negative if the peer has gone back to an earlier round
                self.algorithm.memory = {}
        if (
            self._view.shared.start is not None
        ):  # from a joint model, or from a checkpoint of this round
            return
        start = self._copy_weights()
        # Steps that were taken during the last exchange are in the weights already. They belong to
        # this round's move, so the round starts from the weights without them.
        if own.ahead_change is not None:
            start -= own.ahead_change
        self._view.shared = replace(self._view.shared, start=start)

    def correct_steps(self) -> None:
        """Give the trainer the correction and the lookahead for its next steps."""
        self._view.corrector.correct_by(self._correction())

    def _correction(self) -> Correction | None:
        """Fill the trainer's buffers with what the steps add to their gradients and weights."""
        capped = self._view.own.capped
        beta = self._view.shared.beta
        if capped is None or beta is None:  # no exchange has produced a correction yet
            return None
        buffers = self._view.corrector.correction_buffers()
        buffers.gradient.copy_(capped)  # usually the same tensor, which costs nothing
        _, momentum = self._rule.correction_and_momentum()

        def write_lookahead(place: Place) -> None:
            lookahead = buffers.lookahead[:, place.in_model]
            torch.mul(beta.cpu(), momentum[:, place.in_message], out=lookahead)

        map_places(write_lookahead, self._view.weight_ranges, peers=len(momentum))
        return buffers

    def _take_steps_ahead(self, steps: int) -> None:
        """These steps use the old correction, and count towards the next round's mean gradient and
        move.
        """
        sent = self._copy_weights()
        self.correct_steps()
        self.algorithm.trainer.run(steps)
        self._view.own = replace(self._view.own, ahead_change=self._copy_weights().sub_(sent))

    # After the exchange.

    def apply(self, mixed: Vector) -> None:
        """Take the model from the `mixed` message, and compute the next round's correction and
        momentum.
        """
        if self._view.own.gradient is None and self._view.own.correction is None:
            # A peer without gradients only averages its model, and needs no further memory.
            self._put_model(mixed)
            self._follow_damping()
            is_incomplete = False
        else:
            is_incomplete = self._rule.update(WholePasses(self._view, mixed))
        count_round(self.algorithm, is_incomplete=is_incomplete)
        self._view.shared = replace(self._view.shared, start=None)

    def _follow_damping(self) -> None:
        """Without evidence of its own, use the partners' damping, so that all count alike."""
        agreed = self._view.own.agreed_damping
        step_factor = None
        if agreed is not None and ((agreed > UNKNOWN) & (agreed < 1)).any():
            step_factor = agreed.where(agreed > UNKNOWN, 1.0).clamp(MIN_DAMPING, 1)
        self._view.own = replace(self._view.own.after_mixing(), step_factor=step_factor)

    def apply_late(self, share: float | Tensor, sent: Vector, received: Vector) -> None:
        """Like `Round.apply_late`, but mix only the models, not the trackers. `share` is 0 for
        simulated peers that take no part.
        """
        weight_count = self._view.weight_count

        def mix(place: Place, x: Tensor) -> None:
            part = place.in_message
            is_buffer = part.start >= weight_count
            # The weights move by share·(received − sent), which keeps the steps taken since. A
            # buffer is averaged with its current value instead, so that a variance stays positive.
            x.add_(share * (read(received, part) - (x if is_buffer else read(sent, part))))

        edit_pieces(mix, self.algorithm.trainer, self._view.ranges)

    def savepoint(self, sent: Vector) -> Callable[[], None]:
        """Return a function that undoes `apply`. It puts back the model in the message `sent`. It
        empties the memory, because there is no copy of the memory to put back.
        """

        def undo() -> None:
            self.algorithm.memory = {}
            self._put_model(sent)

        return undo

    # The tensors.

    def _put_model(self, messages: Vector) -> None:
        def put(place: Place, x: Tensor) -> None:
            x.copy_(read(messages, place.in_message))

        edit_pieces(put, self.algorithm.trainer, self._view.ranges)

    def _copy_weights(self) -> Tensor:
        return take_to_cpu(self.algorithm.x, self._view.weight_ranges)


def count_round(algorithm: Algorithm, *, is_incomplete: bool) -> None:
    """Keep `Scaffold.incomplete_rounds` up to date."""
    if isinstance(algorithm, Scaffold):
        algorithm.incomplete_rounds = algorithm.incomplete_rounds + 1 if is_incomplete else 0


def damping_of(algorithm: Algorithm) -> Tensor:
    """Return the damping that each peer announces, [n, 1]; UNKNOWN for other algorithms."""
    return _own_state(algorithm).damping_like(algorithm.x)


def step_factor_of(algorithm: Algorithm) -> Tensor:
    """Return what the change of each peer's current or next turn is multiplied by, [n, 1]."""
    return _own_state(algorithm).step_factor_like(algorithm.x)


def _own_state(algorithm: Algorithm) -> OwnState:
    """Another algorithm may use the same names in its memory."""
    return OwnState.of(algorithm.memory) if isinstance(algorithm, Scaffold) else OwnState()


def use_damping(algorithm: Algorithm, agreed: Tensor) -> None:
    """Before a round is mixed, tell `scaffold` the partners' `agreed` damping, [n, 1]."""
    if isinstance(algorithm, Scaffold):
        own = replace(OwnState.of(algorithm.memory), agreed_damping=agreed)
        algorithm.memory = own.into(algorithm.memory)
