"""SCAFFOLD without a server: correct each gradient before the optimizer sees it.

Theory of operation. Between two exchanges, an owner's optimizer moves towards the optimum of its
own records (client drift). So each step adds a correction c to its gradient: the mean gradient of
all peers less the own one, as measured in the last round (Karimireddy et al., "SCAFFOLD", ICML
2020; on graphs: Liu, Lin, Koloskova & Stich, "Decentralized gradient tracking with local steps",
2023). With d the mean of a round's own gradients, a peer sends the tracker t = d + λc beside its
model, and computes c ← λc + Σ_j W_ij (t_j − t_i). The partners' corrections add up to zero.

An outer Nesterov momentum (Douillard et al., "DiLoCo", 2023) makes up for the smaller batches. It
follows the change of the mixed model, so it has no owner's bias. It moves the weights within a
round's first step, so a mixed model is a plain average, and keeps the bounds that scripts clamp to.

Both are a round old, so both can harm. Only the own gradient can resist c, and Adam follows even a
tiny c at full speed. So c is capped, for each weight, at a multiple of |d|. Besides, each weight
has its own share of both, which follows the evidence:
- the `gain` of c rises while the weight still drifts away from the partners'. It falls when c has
  pushed the weight beyond them, and begins anew when c changes its sign;
- the momentum's factor `beta` rises while the mean gradient says that the loss still falls along
  the momentum, and halves when it does not.
Three further tests look at the whole model:
- it *arrives* at an optimum if the mean gradient shrinks. No factor exceeds the ratio of its
  squared norms, as in the conjugate gradients of Fletcher and Reeves;
- it has *overshot* if the mean gradient opposes most of its last move. That lowers all gains;
- it *retreats* if the mean gradient leads back to where it was many rounds ago. A GAN's players
  circle like that, although each move goes downhill. That halves the `limit` of all factors.
With gains and factors at zero, this is D-PSGD. All evidence comes from the models and trackers, so
it needs no loss, and nothing further leaves a peer.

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
from dataclasses import dataclass, fields

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory
from learner.job import settings as job
from learner.model.fragments import Ranges, put, take_to_cpu
from learner.model.part import Part
from learner.training.local_training import Correction, CorrectsGradients, LocalTraining

# λ. When a peer leaves, the other corrections no longer add up to zero; this forgets that in about
# ten rounds. A smaller λ carries gradients over fewer edges of the graph.
KEPT = 0.9
# The largest correction, as a multiple of the own mean gradient. It can at most reverse that.
CAP = 2.0
# A gain or a factor rises by so much in a round with clear evidence, and the first gain is that.
# Twice as much lets the weights oscillate at a constant learning rate.
RISE = 0.25
BACK_OFF = 0.5  # the share that is lost in a round with clear evidence of harm
MAX_BETA = 0.8
# Thresholds of `_opposition`, which noise seldom reaches. A retreat must last for two rounds.
OVERSHOOT = 0.5
RETREAT = 0.25
SAMPLE_VALUES = 1 << 15  # the tests of the whole model read at most so many weights
# Per round. Much slower than RISE, because a model retreats only in a part of each circle.
LIMIT_RISE = 0.01
PAST_ROUNDS = 20  # the time constant of the mean model to which a retreat leads
# A norm is far above another one if it is so many times as large. A guess: healthy ones vary less.
MAX_JUMP = 10.0
# The norm with which the next one is compared grows by at most this factor a round. So a new scale
# gets through after some rounds, but a bad record in successive rounds does not.
MAX_GROWTH = 2.0
MAX_AGE = 2  # of a correction in rounds, so that it outlasts one round that is missed or held back
# The partners have changed a tracker by less than this share of its norm: there were none.
ALONE = 1e-4
# Values that are computed at a time, so that a large model needs no temporary copies.
PIECE_VALUES = 1 << 15
STORED = torch.bfloat16  # of the memory; the tracker travels in 8 bits anyway
TINY = torch.finfo(torch.float32).tiny


@dataclass(frozen=True, slots=True)
class History:
    """What a peer keeps for each weight that it exchanges, [n, w] each."""

    correction: Tensor
    gain: Tensor
    momentum: Tensor
    beta: Tensor

    @classmethod
    def first(cls, like: Tensor) -> History:
        """Before the first exchange. These tensors take no memory."""
        zeros = torch.zeros((), dtype=STORED).expand(like.shape)
        gain = torch.tensor(RISE, dtype=STORED).expand(like.shape)
        return cls(zeros, gain, zeros, zeros)

    def tensors(self) -> Memory:
        """Return the tensors by name."""
        return {field.name: getattr(self, field.name) for field in fields(self)}

    def piece(self, part: slice) -> History:
        """Return a copy of some columns, in float32."""
        return History(*(tensor[:, part].float() for tensor in self.tensors().values()))


class Scaffold(Algorithm):
    """See the module. A message has the exchanged values of the model, 1 or 0 for whether there is
    a tracker, the logarithm of its norm or 0, and the tracker."""

    exchanged = ("model", "gradient")
    scalars = ("has gradient", "log norm")
    takes_over = True
    only_averages = True

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        super().__init__(trainer, settings)
        assert isinstance(trainer, CorrectsGradients)
        self._corrected: CorrectsGradients = trainer
        self.incomplete_rounds = 0
        """In how many successive rounds the first peer has had a tracker, and a partner none."""

    def part(self, round: int) -> Part:
        return Part.with_tracker(self.fragments, scalars=len(self.scalars))

    def models(self, messages: Tensor) -> Tensor:
        return messages[:, : self.fragments.values]

    def local(self, round: int) -> Tensor:
        self._round = round
        if "round" in self.memory and not 0 <= round - int(self.memory["round"][0]) <= MAX_AGE:
            self.memory = {}
        if "start" not in self.memory:  # else the round was resumed from a checkpoint
            self.memory = self.memory | {"start": take_to_cpu(self.x, self._weight_ranges)}
        self._corrected.correct_by(self._correction())
        self._take_steps()
        gradient = self._corrected.take_mean_gradient()

        message = torch.zeros(len(self.x), self.message_values, dtype=self.x.dtype)
        self.models(message).copy_(take_to_cpu(self.x, self.exchanged_ranges))
        if gradient is None:
            self.memory = _without(self.memory, "tracker", "has_tracker")
        else:
            self._add_tracker(message, self._weights_in(gradient))
        return message

    def mix(self, mixed: Tensor) -> None:
        mixed = mixed.cpu()
        memory = _without(self.memory, "start", "tracker", "has_tracker")
        is_incomplete = False
        if "tracker" in self.memory:
            memory |= self._next_history(mixed)
            share_with_tracker = self._split(mixed)[1]
            is_incomplete = bool(self.memory["has_tracker"][0] > share_with_tracker[0] + ALONE)
        elif "momentum" in memory:  # or the next round would repeat this one's lookahead
            memory["momentum"] = torch.zeros_like(memory["momentum"])
        self.incomplete_rounds = self.incomplete_rounds + 1 if is_incomplete else 0
        self.trainer.put(self.models(mixed), self.exchanged_ranges)
        self.memory = memory

    def _correction(self) -> Correction | None:
        """Compute what the steps of this round add to their gradients and weights."""
        if "correction" not in self.memory:
            return None
        history = self._history
        gradient, lookahead = torch.zeros(2, len(self.x), self.trainer.layout.trained, dtype=STORED)
        if "cap" in self.memory:  # checkpoints of 0.5.0 have none
            cap = self.memory["cap"].cpu()
            capped = history.correction.abs().clamp_(max=cap).copysign_(history.correction)
            put(gradient, self._weight_ranges, capped.mul_(history.gain))
        put(lookahead, self._weight_ranges, history.beta * history.momentum)
        return Correction(gradient, lookahead)

    def _add_tracker(self, message: Tensor, gradient: Tensor) -> None:
        """Write the tracker into the message. `gradient`, float32 [n, w], is used up."""
        norm = gradient.norm(dim=1, keepdim=True).nan_to_num(math.inf, math.inf)
        usual = self.memory.get("norm", norm).cpu()
        usual = torch.where(usual > 0, usual, norm)
        has_tracker = norm.isfinite() & (norm <= MAX_JUMP * usual)
        cap = gradient.to(STORED, copy=True).abs_().mul_(CAP).masked_fill_(~has_tracker, 0.0)
        gradient.add_(self._history.correction, alpha=KEPT).masked_fill_(~has_tracker, 0.0)
        tracker = gradient.to(STORED)
        _, flag, log_norm, sent = self._split(message)
        flag.copy_(has_tracker)
        log_norm.copy_(has_tracker * (gradient.norm(dim=1, keepdim=True) + TINY).log())
        sent.copy_(tracker)
        self.memory = self.memory | {
            "cap": cap,
            "tracker": tracker,
            "has_tracker": flag.clone(),
            "norm": torch.minimum(norm, MAX_GROWTH * usual),
            "round": torch.full((len(message), 1), self._round),
        }

    def _next_history(self, mixed: Tensor) -> Memory:
        """Compute the memory after this round, from W @ messages."""
        weights, share_with_tracker, log_norms, trackers = self._split(mixed)
        own_tracker = self.memory["tracker"].cpu()
        norm = trackers.norm(dim=1, keepdim=True)
        # One tracker that is far above the others raises their mean, but hardly their geometric
        # mean.
        is_sound = norm <= MAX_JUMP * (log_norms / (share_with_tracker + TINY)).exp()
        is_used = self.memory["has_tracker"].cpu() * is_sound
        own_weights = self._weights_in(self.x)

        def tracker_change(part: slice) -> Tensor:
            change: Tensor = trackers[:, part] - share_with_tracker * own_tracker[:, part]
            return change.mul_(is_used)

        changes = [tracker_change(part).norm(dim=1) for part in _pieces(weights)]
        has_partner = torch.stack(changes).norm(dim=0) > ALONE * norm[:, 0]

        tensors = {name: torch.empty_like(own_tracker) for name in self._history.tensors()}
        for part in _pieces(weights):
            old = self._history.piece(part)
            start = self.memory["start"][:, part].cpu() + old.beta * old.momentum
            mean_gradient = trackers[:, part] * has_partner[:, None]
            new = _updated(
                old,
                own_step=own_weights[:, part] - start,
                joint_step=weights[:, part] - start,
                own_tracker=own_tracker[:, part],
                tracker_change=tracker_change(part),
                mean_gradient=mean_gradient,
            )
            for name, tensor in new.tensors().items():
                tensors[name][:, part] = tensor
        mean_gradient = _sample(trackers) * has_partner[:, None]
        return tensors | self._back_off(History(**tensors), mean_gradient)

    def _back_off(self, new: History, mean_gradient: Tensor) -> Memory:
        """Lower the gains and factors of `new` in place, by the evidence of the whole model.
        `mean_gradient` is a `_sample`. Returns what the next round's tests need."""
        norm = mean_gradient.norm(dim=1, keepdim=True)
        last_norm = self.memory.get("mean_norm", norm).cpu()
        arrival_limit = (norm / (last_norm + TINY)).square()

        has_overshot = _opposition(mean_gradient, _sample(self._history.momentum)) > OVERSHOOT
        if has_overshot.any():
            # Near the optimum, tiny moves overshoot too, but the mean gradient is small then.
            correction_norm = _sample(new.correction).float().norm(dim=1, keepdim=True)
            severity = norm / (correction_norm + TINY)
            new.gain.mul_((1 - BACK_OFF * has_overshot * severity.clamp(max=1)).to(STORED))

        start = _sample(self.memory["start"])
        past = self.memory.get("past", start).cpu()
        retreat = _opposition(mean_gradient, start - past)
        last_retreat = self.memory.get("retreat", retreat).cpu()
        is_retreating = torch.minimum(retreat, last_retreat) > RETREAT
        limit = self.memory.get("beta_limit", torch.tensor(MAX_BETA)).cpu()
        limit = torch.where(is_retreating, BACK_OFF * limit, limit + LIMIT_RISE).clamp(max=MAX_BETA)
        new.beta.clamp_(max=torch.minimum(limit, arrival_limit).to(STORED))
        return {
            "past": past.lerp(start, 1 / PAST_ROUNDS),
            "retreat": retreat,
            "beta_limit": limit,
            "mean_norm": norm,
        }

    def _weights_in(self, vectors: Tensor) -> Tensor:
        """Return the exchanged weights of [n, …] on the CPU, without a copy if possible."""
        ranges = self._weight_ranges
        return vectors[:, ranges[0]].cpu() if len(ranges) == 1 else take_to_cpu(vectors, ranges)

    def _split(self, messages: Tensor) -> tuple[Tensor, Tensor, Tensor, Tensor]:
        """Return views of the weights [n, w], the two scalars [n, 1] and the trackers [n, w]."""
        count = self.part(1).coarse
        flags, log_norms = messages[:, -count - 2 : -count].chunk(2, dim=1)
        return messages[:, :count], flags, log_norms, messages[:, -count:]

    @property
    def _history(self) -> History:
        if "correction" not in self.memory:
            return History.first(self.memory["start"])
        return History(*(self.memory[field.name].cpu() for field in fields(History)))

    @property
    def _weight_ranges(self) -> Ranges:
        """The exchanged values of a model without its averaged buffers."""
        trained = self.trainer.layout.trained
        return tuple(part for part in self.exchanged_ranges if part.start < trained)


def _updated(
    old: History,
    *,
    own_step: Tensor,
    joint_step: Tensor,
    own_tracker: Tensor,
    tracker_change: Tensor,
    mean_gradient: Tensor,
) -> History:
    """Compute the history after a round, weight by weight. `own_step` is the change by the local
    steps, and `joint_step` that of the mixed model; both without the lookahead."""
    beta = old.beta
    # From 1, where the own gradients still move the weight away from the partners', to −1, where
    # the correction does.
    drift = (own_step - joint_step) / (own_step.abs() + joint_step.abs() + TINY)
    drift *= old.correction.sign()
    # Change the corrected gradient by no more than its size. Near the optimum it is far smaller
    # than the correction, and whole steps of the gain would keep the weight from settling.
    corrected = own_tracker + (old.gain - KEPT) * old.correction
    drift *= ((corrected.abs() + mean_gradient.abs()) / (old.correction.abs() + TINY)).clamp(max=1)
    gain = (old.gain + torch.where(drift > 0, RISE, BACK_OFF) * drift).clamp(0, 1)
    correction = KEPT * old.correction + tracker_change
    has_turned = correction * old.correction < 0
    descends = mean_gradient * old.momentum < 0
    return History(
        correction=correction,
        gain=gain.masked_fill_(has_turned, 0.0),
        momentum=beta * old.momentum + joint_step,
        beta=torch.where(descends, beta + RISE, BACK_OFF * beta),
    )


def _opposition(gradient: Tensor, move: Tensor) -> Tensor:
    """Measure whether the loss rises along a move, [n, 1]: 1 if it does so along every weight's
    part of the move, and −1 if it falls along every one."""
    slopes = gradient * move
    return slopes.sum(1, keepdim=True) / (slopes.abs().sum(1, keepdim=True) + TINY)


def _sample(values: Tensor) -> Tensor:
    """Take evenly spaced columns of [n, w], on the CPU."""
    count = values.shape[1]
    if count > SAMPLE_VALUES:
        values = values[:, torch.arange(SAMPLE_VALUES) * count // SAMPLE_VALUES]
    return values.cpu()


def _pieces(values: Tensor) -> list[slice]:
    """Cut the columns of [n, w] into pieces."""
    return [slice(at, at + PIECE_VALUES) for at in range(0, values.shape[1], PIECE_VALUES)]


def _without(memory: Memory, *names: str) -> Memory:
    return {name: tensor for name, tensor in memory.items() if name not in names}
