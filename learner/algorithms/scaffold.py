"""SCAFFOLD without a server: correct each gradient before the optimizer sees it.

Theory of operation. Against client drift, each step adds a correction c to its gradient: the mean
gradient of all peers less the own one, as measured in the last round (Karimireddy et al.,
"SCAFFOLD", ICML 2020; on graphs: Liu, Lin, Koloskova & Stich, "Decentralized gradient tracking with
local steps", 2023). With d the mean of a round's own gradients, a peer sends the tracker t = d + λc
beside its model, and computes c ← λc + Σ_j W_ij (t_j − t_i). λ is `KEPT`. The corrections of all
peers add up to zero.

An *outer momentum* works over rounds instead of steps: each round repeats the fraction beta of
the mixed model's last move (Nesterov's method; Douillard et al., "DiLoCo", 2023). That makes up for
a peer's batch being smaller than the batch of all peers together. The momentum follows the mixed
model, so it has no owner's bias. The repeated move, the lookahead, is made in the next round's
first step. So a mixed model is a plain average, and keeps the bounds that a script clamps to.

Three safeguards keep this stable:
- Adam normalizes gradients, so where a weight's own gradient is near zero, even a tiny c would move
  it at full speed. So c is *capped*, for each weight, at a multiple of |d|.
- c and the momentum come from the last round, and may be out of date. So `scaffold_evidence` adapts
  beta, and the *gain* (0 to 1) that scales each tensor's correction.
- If successive mean gradients oppose each other, the peers shorten their steps by a `Scaling`
  (`learner.job.damping`). SGD with shortened steps needs no cap, and has the largest beta.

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

from learner.aggregation.pieces import Chain, Computed, Vector, dense, pieces, read, shifted
from learner.algorithms.base import Algorithm, Memory, is_built_in
from learner.algorithms.round import Round, edit_pieces, places
from learner.algorithms.scaffold_evidence import (
    MAX_BETA,
    Gains,
    judge_model,
)
from learner.algorithms.scaffold_passes import KEPT, Passes, Vectors, WholePasses, norm_of
from learner.job import settings as job
from learner.job.damping import KINDS, SGD, Scaling
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT, TRAINED_MODEL, exact
from learner.job.plans import overlap_share
from learner.model.fragments import take_to_cpu
from learner.model.sent_values import SentValues
from learner.training.local_training import (
    Correction,
    CorrectsGradients,
    LocalTraining,
    ScalesSteps,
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

# The entries of the algorithm's memory. Those of HISTORY have one value for each of the w exchanged
# weights, bfloat16 [n, w]; they begin at zero:
# - "correction": c, before the cap and the gain;
# - "momentum": the move of the mixed model in the last round.
# The other entries are:
# - "capped", [n, trained]: c after the cap and the gain, which the steps add to their gradients.
#   `trained` also counts the weights that are not exchanged;
# - "beta", bfloat16 [n, 1]. Its few bits hide most rounding differences between processors;
# - "scaling", [1, 4]: the next turn's `Scaling`, with the index of its kind;
# - "norm", [n, 1]: the norm with which the next mean gradient is compared;
# - "round", [n, 1]: the last round that had a gradient;
# - "start": the weights at the start of the round, until `apply`;
# - "ahead.change": the change made by steps of the next round that were taken during the exchange;
# - the entries of OF_THE_MESSAGE, and those that `judge_model` keeps for itself.
HISTORY = ("correction", "momentum")
# The memory has these entries only from `snapshot` to `apply`. "gradient" is d, and "has_tracker"
# is 1 or 0 for each peer. "tracker" occurs only in checkpoints of release 0.5.0.
OF_THE_MESSAGE = ("gradient", "has_tracker", "tracker")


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
        return without(state, "memory.gradient")  # a resumed round does not read it

    def restore(self, state: dict[str, Tensor]) -> None:
        super().restore(state)
        # The tensors will be changed in place, and may be views of a checkpoint's file.
        self.memory = {name: tensor.clone() for name, tensor in self.memory.items()}
        # Up to 0.6.0, each weight had a gain and a beta. The next exchange sets new ones.
        if "beta" in self.memory and self.memory["beta"].shape[1] > 1:
            self.memory.pop("gain", None)
            self.memory["beta"] = torch.zeros_like(self.memory["beta"][:, :1])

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
        self._corrector.correct_by(self._correction())
        if isinstance(algorithm.trainer, ScalesSteps):
            algorithm.trainer.scaling = scaling_in(algorithm.memory)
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
        tracker = self._own_tracker()
        norm = norm_of(tracker[part] for part in pieces(0, self.weight_count))
        log_norm = has_tracker * (norm + TINY).log()
        # A derived class's own scalars come first, and are filled with zeros here.
        scalars = pad(torch.cat([has_tracker, log_norm], 1), (len(algorithm.scalars) - 2, 0))
        return Chain([*model, (len(algorithm.scalars), scalars), (self.weight_count, tracker)])

    def _begin(self, first_round: int) -> None:
        """Drop what is out of date from the memory, and store the round's "start"."""
        memory = without(self.algorithm.memory, *OF_THE_MESSAGE)
        ahead_change = memory.pop("ahead.change", None)
        if "round" in memory:
            age = first_round - int(memory["round"][0])
            if not 0 <= age <= MAX_AGE:  # negative if the peer has gone back to an earlier round
                memory = {}
        is_resumed = "start" in memory  # the round has begun before, and comes from a checkpoint
        if not is_resumed:
            memory["start"] = self._copy_weights()
            # Steps that were taken during the last exchange are in the weights already. They belong
            # to this round's move, so the round starts from the weights without them.
            if ahead_change is not None:
                memory["start"] -= ahead_change
        self.algorithm.memory = memory

    def _correction(self) -> Correction | None:
        """Fill the trainer's buffers with what the steps add to their gradients and weights."""
        memory = self.algorithm.memory
        if "capped" not in memory:  # no exchange has produced a correction yet
            return None
        buffers = self._corrector.correction_buffers()
        buffers.gradient.copy_(memory["capped"])  # usually the same tensor, which costs nothing
        history = self._history()
        for place in places(self.weight_ranges):
            momentum = history["momentum"][:, place.in_message]
            torch.mul(memory["beta"].cpu(), momentum, out=buffers.lookahead[:, place.in_model])
        return buffers

    def _keep_gradient(self, gradient: Tensor, round: int) -> Tensor:
        """Store the round's mean gradient d in the memory, until `apply`.

        Return 1 for each peer whose gradient is *sound*, and else 0, as [n, 1]. A sound gradient is
        finite, and its norm is not far above the norm in earlier rounds. Any other gradient is
        stored as zeros.
        """
        gradient = self._weights_in(gradient)
        norm = norm_of([gradient]).nan_to_num(math.inf, math.inf)
        # Without an earlier norm above 0, the gradient is compared with itself, and so passes.
        reference_norm = self.algorithm.memory.get("norm", norm).cpu()
        reference_norm = torch.where(reference_norm > 0, reference_norm, norm)
        is_sound = norm.isfinite() & (norm <= MAX_JUMP * reference_norm)
        has_tracker = is_sound.to(gradient.dtype)
        self.algorithm.memory = self.algorithm.memory | {
            "gradient": gradient if is_sound.all() else gradient.where(is_sound, 0.0),
            "has_tracker": has_tracker,
            "norm": torch.minimum(norm, MAX_GROWTH * reference_norm),
            "round": torch.full((len(gradient), 1), round),
        }
        return has_tracker

    def _own_tracker(self) -> Vector:
        """Return t = d + λc, or zeros for a peer whose gradient is not sound."""
        gradient = self.algorithm.memory["gradient"].cpu()
        correction_factor = KEPT * self.algorithm.memory["has_tracker"].cpu()
        correction = self._history()["correction"]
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
        self._corrector.correct_by(self._correction())
        self.algorithm.trainer.run(steps)
        change = self._copy_weights().sub_(sent)
        self.algorithm.memory = self.algorithm.memory | {"ahead.change": change}

    # After the exchange.

    def apply(self, mixed: Vector) -> None:
        """Take the model from the `mixed` message, and compute the next round's correction and
        momentum.
        """
        algorithm = self.algorithm
        has_gradient_or_correction = bool({"gradient", "correction"} & algorithm.memory.keys())
        if has_gradient_or_correction:
            self.update(WholePasses(self, mixed))
        else:  # a peer without gradients only averages its model, and needs no further memory
            self._put_model(mixed)
            algorithm.incomplete_rounds = 0
        algorithm.memory = without(algorithm.memory, "start", *OF_THE_MESSAGE)

    def update(self, passes: Passes) -> None:
        """Run two passes over the weights, and choose the next turn's beta, gains and scaling.

        The first pass stores the mean tracker. The second mixes the model, and updates the
        correction and the momentum.
        """
        algorithm = self.algorithm
        memory = algorithm.memory
        trainer = algorithm.trainer
        has_tracker = memory.get("has_tracker", torch.zeros(len(trainer), 1)).cpu()
        tracker_share = passes.scalar(HAS_GRADIENT)  # the mixing weight of peers with a tracker

        mean_tracker, is_plausible = self._store_mean_tracker(passes)
        mean_gradient = sample_of(self._weights_in(mean_tracker))
        has_partner = self._has_partner(passes, mean_gradient, tracker_share)
        is_usable = is_plausible & has_partner

        # The verdict has beta, and the cosine of the last two mean gradients.
        verdict = judge_model(
            memory,
            start=sample_of(memory["start"]),
            momentum=sample_of(self._history()["momentum"]),
            mean_gradient=mean_gradient.where(is_usable, 0.0),
        )
        scaling = trainer.scaling if isinstance(trainer, ScalesSteps) else Scaling()
        if not has_partner.all():  # a peer that is alone does not shorten its steps
            scaling = replace(scaling, kind="")
        is_sgd = scaling.kind == SGD
        beta = torch.full_like(verdict.beta, MAX_BETA) if is_sgd else verdict.beta

        # Without an own tracker or a usable mean, the correction only decays.
        uses_mean = is_usable * has_tracker
        if not uses_mean.all():
            mean_tracker.masked_fill_(uses_mean == 0, 0.0)
        history = self._writable_history()
        vectors = Vectors(
            start=memory["start"].cpu(),
            gradient=self._gradient(),
            mean_tracker=mean_tracker,
            **history,
        )
        gains = passes.update(vectors, tracker_share * uses_mean, is_capped=not is_sgd)
        self._apply_gains(history["capped"], gains, has_partner)

        # This peer has a tracker (1), but a partner has none (the share is below 1).
        is_incomplete = bool(has_tracker[0] > tracker_share[0] + SHARE_ERROR)
        algorithm.incomplete_rounds = algorithm.incomplete_rounds + 1 if is_incomplete else 0
        algorithm.memory = without(memory, *OF_THE_MESSAGE) | history | verdict.memory
        algorithm.memory["beta"] = beta.to(history["momentum"].dtype)
        if isinstance(trainer, ScalesSteps):
            algorithm.memory["scaling"] = _as_tensor(
                scaling.after(float(verdict.cosine[0]), overlap_share(algorithm.settings))
            )

    def _store_mean_tracker(self, passes: Passes) -> tuple[Tensor, Tensor]:
        """Return the mean tracker Wt, and for each peer whether no tracker in it is huge."""
        # To save memory, Wt is stored in the lookahead's buffer. That is safe, because no step
        # reads the lookahead before the next `snapshot` has written it again.
        mean_tracker = self._corrector.correction_buffers().lookahead
        norm = passes.mix_trackers(mean_tracker)
        tracker_share = passes.scalar(HAS_GRADIENT)
        # Detect a partner with a huge tracker. Such a tracker raises the norm of the mean, but
        # hardly raises the geometric mean of the norms. That mean is exp(mean of the logarithms),
        # taken over the peers that have a tracker.
        geometric_norm = (passes.scalar(LOG_NORM) / (tracker_share + TINY)).exp()
        return mean_tracker, norm <= MAX_JUMP * geometric_norm

    def _has_partner(self, passes: Passes, mean_gradient: Tensor, tracker_share: Tensor) -> Tensor:
        """Whether the mean has the tracker of another peer, [n, 1]. `mean_gradient` is a sample."""
        if passes.tracker_count is not None:
            return torch.tensor([[passes.tracker_count > 1]])
        # Only the mean is known. Without a partner, it is the own tracker times its mixing weight.
        own = KEPT * sample_of(self._history()["correction"]) + sample_of(self._gradient())
        change = (mean_gradient - tracker_share * own).norm(dim=1, keepdim=True)
        has_partner: Tensor = change > ALONE * mean_gradient.norm(dim=1, keepdim=True)
        return has_partner

    @torch.inference_mode()
    def _apply_gains(self, capped: Tensor, gains: Gains, has_partner: Tensor) -> None:
        """Multiply each tensor's correction by its gain, or by 0 at a peer that is alone."""
        factors = gains.result(overlap_share(self.algorithm.settings)) * has_partner
        start = 0
        for part in self.weight_ranges:
            corrections = capped[:, part]
            for index, columns in gains.tensors_in(shifted(part, start - part.start)):
                # For one peer, a scalar saves a float32 copy of the tensor.
                factor = factors[0, index] if len(factors) == 1 else factors[:, index, None]
                corrections[:, columns].mul_(factor)
            start += corrections.shape[1]

    def _gradient(self) -> Tensor:
        """Return the round's mean gradient d, or a view of zeros if it had none."""
        zeros = torch.zeros(()).expand(len(self.algorithm.x), self.weight_count)
        return self.algorithm.memory.get("gradient", zeros).cpu()

    def apply_late(self, share: float | Tensor, sent: Vector, received: Vector) -> None:
        """Like `Round.apply_late`, but mix only the models, not the trackers. `share` is 0 for
        simulated peers that take no part.
        """
        for place, x in edit_pieces(self.algorithm.trainer, self._ranges):
            part = place.in_message
            is_buffer = part.start >= self.weight_count
            # The weights move by share·(received − sent), which keeps the steps taken since. A
            # buffer is averaged with its current value instead, so that a variance stays positive.
            x.add_(share * (read(received, part) - (x if is_buffer else read(sent, part))))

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
        for place, x in edit_pieces(self.algorithm.trainer, self._ranges):
            x.copy_(read(messages, place.in_message))

    def _weights_in(self, vectors: Tensor) -> Tensor:
        """Return the exchanged weights of [n, …] on the CPU, without a copy if possible."""
        ranges = self.weight_ranges
        return vectors[:, ranges[0]].cpu() if len(ranges) == 1 else take_to_cpu(vectors, ranges)

    def _copy_weights(self) -> Tensor:
        return take_to_cpu(self.algorithm.x, self.weight_ranges)

    def _history(self) -> Memory:
        """Return the tensors of HISTORY, for reading. Before the first exchange, each is a
        broadcast view of one zero, which needs no space.
        """
        memory = self.algorithm.memory
        if "correction" in memory:
            return {name: memory[name].cpu() for name in HISTORY}
        like = self._corrector.correction_buffers().gradient  # gives the dtype and n
        shape = len(like), self.weight_count
        return {name: like.new_zeros(()).expand(shape) for name in HISTORY}

    def _writable_history(self) -> Memory:
        """Return the tensors that `apply` changes in place."""
        history = self._history()
        capped = self._corrector.correction_buffers().gradient
        # Copy the tensors if the old ones must stay as they are, or are still views of one zero.
        are_initial_views = "correction" not in self.algorithm.memory
        if not self._in_place or are_initial_views:
            history = {
                name: old.clone(memory_format=torch.contiguous_format)
                for name, old in history.items()
            }
        return history | {"capped": capped if self._in_place else torch.zeros_like(capped)}


def are_possible_scalars(has_tracker: float, log_norm: float, *, piece_norm: float) -> bool:
    """Whether a healthy peer can have sent these two scalars.

    `piece_norm` is the norm of one piece of the message's tracker. It cannot exceed the norm of the
    whole tracker, exp(`log_norm`), except by compression, for which MAX_JUMP leaves room.
    """
    max_log_norm = math.log(torch.finfo(torch.float32).max)
    is_in_range = has_tracker in (0, 1) and abs(log_norm) <= max_log_norm
    return is_in_range and piece_norm <= MAX_JUMP * math.exp(log_norm)


def scaling_in(memory: Memory) -> Scaling:
    """Return the scaling of the steps that follow the last exchange."""
    if "scaling" not in memory:
        return Scaling()
    kind, damping, rate_share, distance = memory["scaling"][0].tolist()
    return Scaling(KINDS[int(kind)], damping, rate_share, int(distance))


def _as_tensor(scaling: Scaling) -> Tensor:
    return torch.tensor(
        [[KINDS.index(scaling.kind), scaling.damping, scaling.rate_share, scaling.distance]]
    )


def sample_of(values: Tensor) -> Tensor:
    """Copy evenly spaced columns of [n, w], as float32 on the CPU."""
    count = values.shape[1]
    if count <= SAMPLE_VALUES:
        return values.to("cpu", torch.float32, copy=True)
    return values.cpu().gather(1, _sampled_columns(count).expand(len(values), -1)).float()


@lru_cache(maxsize=1)
def _sampled_columns(count: int) -> Tensor:
    return torch.arange(SAMPLE_VALUES) * count // SAMPLE_VALUES


def without(memory: Memory, *names: str) -> Memory:
    """Return a new dictionary without these entries."""
    return {name: tensor for name, tensor in memory.items() if name not in names}
