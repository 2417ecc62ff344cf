"""SCAFFOLD without a server: correct each gradient before the optimizer sees it.

W is the mixing matrix, and a peer's *partners* are the neighbours that it averages with. The *gain*
(0 to 1) scales a weight's correction, and *beta* scales its momentum. The *lookahead*, beta times
momentum, is the move that the momentum adds in a round. Tensors have one row for each of n peers,
and are processed in small *pieces* to save memory.

Theory of operation. Between two exchanges, an owner's optimizer moves towards the optimum of its
own records (client drift). So each step adds a correction c to its gradient: the mean gradient of
all peers less the own one, as measured in the last round (Karimireddy et al., "SCAFFOLD", ICML
2020; on graphs: Liu, Lin, Koloskova & Stich, "Decentralized gradient tracking with local steps",
2023). With d the mean of a round's own gradients, a peer sends the tracker t = d + λc beside its
model, and computes c ← λc + Σ_j W_ij (t_j − t_i). The partners' corrections add up to zero.

An outer Nesterov momentum (Douillard et al., "DiLoCo", 2023) makes up for the smaller batches. It
follows the change of the mixed model, so it has no owner's bias. It moves the weights within a
round's first step, so a mixed model is a plain average, and keeps the bounds that scripts clamp to.

Only the own gradient can resist c, and Adam follows even a tiny c at full speed. So c is capped,
for each weight, at a multiple of |d|. `scaffold_evidence` lowers c and the momentum further.

Rules kept here:
- d comes from real gradients, and is divided by the steps that were really taken;
- a peer without a tracker says so in its message. It neither changes its partners' corrections nor
  its own, and only averages its model;
- a mean gradient far above the earlier ones, or above the partners', is not used. It may come from
  a bad record, which Adam's steps hide at home, but which would spoil the partners' second moments;
- an old correction is dropped. So it begins at zero after a join, a restart or an absence;
- a peer that mixes with no other one trains as it would alone.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache, partial

import torch
from torch import Tensor
from torch.nn.functional import pad

from learner.aggregation.pieces import Chain, Computed, Vector, dense, pieces, read, shifted
from learner.algorithms.base import Algorithm, Memory, is_built_in
from learner.algorithms.round import Round, edit_pieces, places
from learner.algorithms.scaffold_evidence import (
    RISE,
    Limits,
    judge_model,
    update_beta,
    update_gain,
)
from learner.job import settings as job
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT, TRAINED_MODEL, Field, exact
from learner.model.fragments import take_to_cpu
from learner.model.part import Part
from learner.training.local_training import Correction, CorrectsGradients, LocalTraining

# λ. When a peer leaves, the other corrections no longer add up to zero; this forgets that in about
# ten rounds. A smaller λ carries gradients over fewer edges of the graph.
KEPT = 0.9
# The largest correction, as a multiple of the own mean gradient. It can at most reverse that.
CAP = 2.0
SAMPLE_VALUES = 1 << 15  # the tests of the whole model read at most so many weights
# A norm is "far above" another norm if it is this many times as large. A guess: healthy norms vary
# less.
MAX_JUMP = 10.0
# The norm with which the next one is compared grows by at most this factor a round. So a new scale
# gets through after some rounds, but a bad record in successive rounds does not.
MAX_GROWTH = 2.0
MAX_AGE = 2  # the rounds for which a correction stays valid, so that it outlasts one missed round
# If mixing changes a tracker by less than this fraction of its norm, the peer had no partner.
# Rounding to bfloat16 alone can change a tracker that much.
ALONE = 2**-8
SHARE_ERROR = 1e-4  # the rounding error allowed in a sum of mixing weights
TINY = torch.finfo(torch.float32).tiny

# The state for each of the w exchanged weights, bfloat16 [n, w], with its initial value. The memory
# also has `capped`, [n, trained], which the steps add to their gradients.
HISTORY = {"correction": 0.0, "gain": RISE, "momentum": 0.0, "beta": 0.0}
# The memory has these entries only from `snapshot` to `apply`. Checkpoints of 0.5.0 may have a
# `tracker`.
OF_THE_MESSAGE = ("gradient", "has_tracker", "tracker")


class Scaffold(Algorithm):
    """The algorithm with the methods that users may override. `ScaffoldRound` does the work."""

    exchanged = ("model", "gradient")
    scalars = (HAS_GRADIENT.name, LOG_NORM.name)
    takes_over = True
    only_averages = True

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        super().__init__(trainer, settings)
        self.incomplete_rounds = 0
        """In how many successive rounds the first peer has had a tracker, and a partner none."""

    def part(self, round: int) -> Part:
        further = map(exact, self.scalars[:-2])  # of a derived class
        fields = [TRAINED_MODEL, *further, HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT]
        return Part.packed(self.fragments, fields)

    def models(self, messages: Tensor) -> Tensor:
        return messages[:, : self.fragments.values]

    def local(self, round: int) -> Tensor:
        message = ScaffoldRound(self).snapshot(round)
        return dense(message, self.message_values)

    def mix(self, mixed: Tensor) -> None:
        ScaffoldRound(self, in_place=False).apply(mixed.cpu())

    def state(self, *, copy: bool = True) -> dict[str, Tensor]:
        state = super().state(copy=copy)
        if copy:
            return state | {
                name: state[name].clone() for name in state if name.startswith("memory.")
            }
        return without(state, "memory.gradient")  # a resumed round does not read it

    def restore(self, state: dict[str, Tensor]) -> None:
        super().restore(state)
        # The tensors will be changed in place, and may be views of a checkpoint's file.
        self.memory = {name: tensor.clone() for name, tensor in self.memory.items()}

    def savepoint(self, *, mixes: bool) -> Callable[[], None]:
        if mixes or self.trainer.fails_unchanged or not is_built_in(self):
            return super().savepoint(mixes=mixes)
        return partial(self.restore, super().state())  # steps change no tensor of the memory


@dataclass(frozen=True, slots=True)
class Trackers:
    """The result of mixing the trackers."""

    mean: Tensor  # Wt, bfloat16 [n, trained]; zero where it is not used
    share: Tensor  # the total mixing weight of the peers that sent a tracker, [n, 1]
    is_used: Tensor  # 1 if the mean is used, else 0; [n, 1]


class ScaffoldRound(Round):
    """The rounds of `scaffold`, piece by piece. A message has the exchanged values of the model, 1
    or 0 for whether there is a tracker, the logarithm of its norm or 0, and the tracker."""

    algorithm: Scaffold

    def __init__(self, algorithm: Scaffold, *, in_place: bool = True) -> None:
        """Unless `in_place`, the memory's tensors are replaced, as derived classes expect."""
        super().__init__(algorithm)
        assert isinstance(algorithm.trainer, CorrectsGradients)
        self._corrected: CorrectsGradients = algorithm.trainer
        self._in_place = in_place
        message = algorithm.part(1)
        self._starts = {field.name: span.start for field, span in message.spans()}
        self._weight_count = message.lead
        self._ranges = algorithm.exchanged_ranges  # the weights, and then the averaged buffers
        trained = algorithm.trainer.layout.trained
        self._weight_ranges = tuple(part for part in self._ranges if part.start < trained)

    # Before the exchange.

    def snapshot(self, round: int, *, copy: bool = True, span: int = 1) -> Vector:
        """Take the round's steps, and return the message. It is never a copy: it reads the model,
        the gradient and the correction on demand.
        """
        algorithm = self.algorithm
        self._begin(round - span + 1)
        self._corrected.correct_by(self._correction())
        algorithm._take_steps()  # noqa: SLF001 (derived classes may use any public name)
        gradient = self._corrected.take_mean_gradient()

        model = [(part.stop - part.start, algorithm.x[:, part].cpu()) for part in self._ranges]
        if gradient is None:
            count = len(algorithm.scalars) + self._weight_count
            return Chain([*model, (count, torch.zeros(()).expand(len(algorithm.x), count))])
        has_tracker = self._keep_gradient(gradient, round)
        tracker = self._own_tracker()
        norm = norm_of(tracker[part] for part in pieces(0, self._weight_count))
        log_norm = has_tracker * (norm + TINY).log()
        scalars = pad(torch.cat([has_tracker, log_norm], 1), (len(algorithm.scalars) - 2, 0))
        return Chain([*model, (len(algorithm.scalars), scalars), (self._weight_count, tracker)])

    def _begin(self, round: int) -> None:
        """Keep the weights from which the round starts."""
        memory = without(self.algorithm.memory, *OF_THE_MESSAGE)
        head_start = memory.pop("ahead.change", None)
        if "round" in memory and not 0 <= round - int(memory["round"][0]) <= MAX_AGE:
            memory = {}
        if "start" not in memory:  # else the round was resumed from a checkpoint
            memory["start"] = self._copy_weights()
            if head_start is not None:
                memory["start"] -= head_start
        self.algorithm.memory = memory

    def _correction(self) -> Correction | None:
        """Fill the trainer's buffers with what the steps add to their gradients and weights."""
        memory = self.algorithm.memory
        if "capped" not in memory:
            return None
        buffers = self._corrected.correction_buffers()
        buffers.gradient.copy_(memory["capped"])  # usually the same tensor, which costs nothing
        history = self._history()
        for place in places(self._weight_ranges):
            beta = history["beta"][:, place.in_message]
            momentum = history["momentum"][:, place.in_message]
            torch.mul(beta, momentum, out=buffers.lookahead[:, place.in_model])
        return buffers

    def _keep_gradient(self, gradient: Tensor, round: int) -> Tensor:
        """Keep the mean gradient until `apply`. Returns whether it is sound, [n, 1] of 1 or 0."""
        gradient = self._weights_in(gradient)
        norm = norm_of([gradient]).nan_to_num(math.inf, math.inf)
        usual = self.algorithm.memory.get("norm", norm).cpu()
        usual = torch.where(usual > 0, usual, norm)
        is_sound = norm.isfinite() & (norm <= MAX_JUMP * usual)
        has_tracker = is_sound.to(gradient.dtype)
        self.algorithm.memory = self.algorithm.memory | {
            "gradient": gradient if is_sound.all() else gradient.where(is_sound, 0.0),
            "has_tracker": has_tracker,
            "norm": torch.minimum(norm, MAX_GROWTH * usual),
            "round": torch.full((len(gradient), 1), round),
        }
        return has_tracker

    def _own_tracker(self) -> Vector:
        """Return t = d + λc, or zeros for a peer whose gradient is not sound."""
        gradient = self.algorithm.memory["gradient"].cpu()
        kept = KEPT * self.algorithm.memory["has_tracker"].cpu()
        correction = self._history()["correction"]
        return Computed(
            lambda part: torch.addcmul(gradient[:, part], correction[:, part].float(), kept)
        )

    def _take_steps_ahead(self, steps: int) -> None:
        """Take steps with the old correction.
        They count for the next round's gradient and change."""
        sent = self._copy_weights()
        self._corrected.correct_by(self._correction())
        self.algorithm.trainer.run(steps)
        change = self._copy_weights().sub_(sent)
        self.algorithm.memory = self.algorithm.memory | {"ahead.change": change}

    # After the exchange.

    def apply(self, mixed: Vector) -> None:
        algorithm = self.algorithm
        memory = without(algorithm.memory, "start", *OF_THE_MESSAGE)
        is_incomplete = False
        if "gradient" in algorithm.memory:
            trackers, limits = self._survey(mixed)
            history = self._writable_history()
            self._update(history, mixed, trackers, limits)
            memory |= history | limits.memory
            is_incomplete = bool(
                algorithm.memory["has_tracker"][0].cpu() > trackers.share[0] + SHARE_ERROR
            )
        else:
            self._put_model(mixed)
            if "momentum" in memory:  # otherwise the next round would repeat this round's lookahead
                memory["momentum"] = torch.zeros_like(memory["momentum"])
        algorithm.incomplete_rounds = algorithm.incomplete_rounds + 1 if is_incomplete else 0
        algorithm.memory = memory

    def _survey(self, mixed: Vector) -> tuple[Trackers, Limits]:
        """The first pass: mix the trackers, and judge them and the whole model."""
        memory = self.algorithm.memory
        # No step reads the lookahead before the next `snapshot` has written it.
        mean = self._corrected.correction_buffers().lookahead

        def mix_trackers() -> Iterator[Tensor]:
            for place in places(self._weight_ranges):
                piece = self._read(mixed, MEAN_GRADIENT, place.in_message)
                mean[:, place.in_model] = piece
                yield piece

        norm = norm_of(mix_trackers())
        share = self._read(mixed, HAS_GRADIENT, slice(0, 1))
        # A tracker far above the others raises their mean, but hardly their geometric mean.
        geometric_norm = (self._read(mixed, LOG_NORM, slice(0, 1)) / (share + TINY)).exp()
        is_sound = memory["has_tracker"].cpu() * (norm <= MAX_JUMP * geometric_norm)

        history = self._history()
        kept = KEPT * sample_of(history["correction"])
        mean_gradient = sample_of(self._weights_in(mean))
        change = mean_gradient - share * (sample_of(memory["gradient"]) + kept)
        has_partner = change.norm(dim=1) > ALONE * mean_gradient.norm(dim=1)
        is_used = is_sound * has_partner[:, None]
        limits = judge_model(
            memory,
            start=sample_of(memory["start"]),
            momentum=sample_of(history["momentum"]),
            correction=kept + is_used * change,
            mean_gradient=is_used * mean_gradient,
        )
        if not is_used.all():
            mean.masked_fill_(is_used == 0, 0.0)
        return Trackers(mean, share, is_used), limits

    @torch.inference_mode()
    def _update(self, history: Memory, mixed: Vector, trackers: Trackers, limits: Limits) -> None:
        """The second pass: change the model and the `history` in place. The vector `mixed`
        reads this peer's model, so each piece is read before it is written."""
        start = self.algorithm.memory["start"].cpu()
        gradients = self.algorithm.memory["gradient"].cpu()
        # c ← λc + Wt − share·(d + λc). If Wt is not used, c only fades.
        gradient_factor = -trackers.share * trackers.is_used
        correction_factor = KEPT * (1 + gradient_factor)
        for place, x in edit_pieces(self.algorithm.trainer, self._ranges):
            part = place.in_message
            mixed_x = read(mixed, part)
            if part.start >= self._weight_count:  # averaged buffers
                x.copy_(mixed_x)
                continue
            stored = {name: history[name][:, part] for name in HISTORY}
            correction, gain, momentum, beta = (piece.to(x.dtype) for piece in stored.values())
            mean_gradient = trackers.mean[:, place.in_model].to(x.dtype)

            drift = x - mixed_x
            x.copy_(mixed_x)
            move = x - start[:, part]
            joint_step = torch.addcmul(move, beta, momentum, value=-1)
            update_beta(beta, momentum=momentum, mean_gradient=mean_gradient)
            stored["beta"].copy_(beta.clamp_(max=limits.max_beta))
            stored["momentum"].copy_(move)

            gradient = gradients[:, part]
            next_correction = torch.addcmul(mean_gradient, gradient, gradient_factor)
            next_correction.addcmul_(correction, correction_factor)
            update_gain(
                gain,
                correction=correction,
                next_correction=next_correction,
                drift=drift,
                joint_step=joint_step,
                own_gradient=gradient,
                mean_gradient=mean_gradient,
            )
            stored["gain"].copy_(gain.mul_(limits.gain_factor))
            stored["correction"].copy_(next_correction)
            cap = gradient.abs().mul_(CAP)
            history["capped"][:, place.in_model] = next_correction.clamp_(-cap, cap).mul_(gain)

    def apply_late(self, share: float | Tensor, sent: Vector, received: Vector) -> None:
        """Only the models are exchanged. In the laboratory, the other peers' `share` is 0."""
        for place, x in edit_pieces(self.algorithm.trainer, self._ranges):
            part = place.in_message
            is_buffer = part.start >= self._weight_count
            x.add_(share * (read(received, part) - (x if is_buffer else read(sent, part))))

    def savepoint(self, sent: Vector) -> Callable[[], None]:
        """Return an undo function. It resets the memory, of which there is no copy."""

        def undo() -> None:
            self.algorithm.memory = {}
            self._put_model(sent)

        return undo

    # The tensors.

    def _read(self, messages: Vector, field: Field, part: slice) -> Tensor:
        """Return a piece of one field, [n, k]."""
        values = read(messages, shifted(part, self._starts[field.name]))
        return values if values.dim() == 2 else values[None]

    def _put_model(self, messages: Vector) -> None:
        for place, x in edit_pieces(self.algorithm.trainer, self._ranges):
            x.copy_(read(messages, place.in_message))

    def _weights_in(self, vectors: Tensor) -> Tensor:
        """Return the exchanged weights of [n, …] on the CPU, without a copy if possible."""
        ranges = self._weight_ranges
        return vectors[:, ranges[0]].cpu() if len(ranges) == 1 else take_to_cpu(vectors, ranges)

    def _copy_weights(self) -> Tensor:
        return take_to_cpu(self.algorithm.x, self._weight_ranges)

    def _history(self) -> Memory:
        """Return the tensors of HISTORY. Before the first exchange, they take no memory."""
        memory = self.algorithm.memory
        if "correction" in memory:
            return {name: memory[name].cpu() for name in HISTORY}
        like = self._corrected.correction_buffers().gradient
        shape = len(like), self._weight_count
        return {name: like.new_tensor(first).expand(shape) for name, first in HISTORY.items()}

    def _writable_history(self) -> Memory:
        """Return the tensors that `apply` changes in place."""
        history = self._history()
        capped = self._corrected.correction_buffers().gradient
        if not self._in_place or "correction" not in self.algorithm.memory:
            history = {
                name: old.clone(memory_format=torch.contiguous_format)
                for name, old in history.items()
            }
        return history | {"capped": capped if self._in_place else torch.zeros_like(capped)}


def norm_of(parts: Iterable[Tensor]) -> Tensor:
    """Return each peer's Euclidean norm, [n, 1], from the pieces of the vectors."""
    with torch.inference_mode():
        norms = [torch.linalg.vector_norm(piece, dim=1) for piece in parts]
    norm: Tensor = torch.stack(norms, 1).norm(dim=1, keepdim=True)
    return norm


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
