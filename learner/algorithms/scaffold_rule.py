"""The arithmetic of `scaffold` between a turn's steps and the next ones, on a `ModelView`.

`learner.algorithms.scaffold` has the theory and the symbols. After the steps come `shorten` and
`take_turn`, and after the exchange `update`. A whole model and a fragment go through the same code.
"""

from __future__ import annotations

import math
from dataclasses import replace
from functools import lru_cache

import torch
from torch import Tensor

from learner.aggregation.mean import norm_of
from learner.aggregation.pieces import Computed, Vector
from learner.algorithms.round import Place, edit_pieces, map_places
from learner.algorithms.scaffold_gains import Gains
from learner.algorithms.scaffold_outer import Evidence, agreement_of, next_damping_and_beta, shorten
from learner.algorithms.scaffold_passes import KEPT, Passes, Vectors
from learner.algorithms.views import ModelView
from learner.job.damping import UNKNOWN
from learner.job.fields import HAS_GRADIENT, LOG_NORM
from learner.job.plans import overlap_share
from learner.model.fragments import Ranges, take_to_cpu

SAMPLE_VALUES = 1 << 15  # the most weights in a `sample_of`, on which the checks are computed
# A norm is "far above" another norm if it is this many times as large. A guess: healthy norms vary
# less.
MAX_JUMP = 10.0
# A mean gradient's norm is compared with a stored norm, which follows it but grows by at most this
# factor a round. So a lasting rise is accepted after some rounds, but a short one is not.
MAX_GROWTH = 2.0
# If mixing changes a tracker by less than this fraction of its norm, the peer had no partner.
# Rounding to bfloat16 alone can change a tracker that much.
ALONE = 2**-8
SHARE_ERROR = 1e-4  # the rounding error allowed in a sum of mixing weights
TINY = torch.finfo(torch.float32).tiny  # added to avoid log(0) and division by 0


class ScaffoldRule:
    """Reads and replaces the state of a view, and has none of its own."""

    def __init__(self, view: ModelView, *, in_place: bool = True) -> None:
        """With `in_place`, `update` overwrites the state's tensors. Otherwise it replaces them by
        new tensors, as derived classes of `Scaffold` expect.
        """
        self.view = view
        self._in_place = in_place

    @property
    def must_shorten(self) -> bool:
        """Whether the turn's change is damped, and has its full length still."""
        is_damped = bool((self.view.own.step_factor_like(self.view.x) < 1).any())
        return is_damped and self.view.own.is_shortened is None

    def shorten(self, gradient: Tensor | None) -> None:
        """Shorten the change that the round's steps have made. A value whose lookahead the script
        has left out, as without a gradient in the first step, gets a part of it here.
        """
        view = self.view
        start = view.start.cpu()
        _, momentum = self.correction_and_momentum()
        damping = view.own.step_factor_like(view.x)
        beta = self._beta_by_peer()
        if gradient is not None:
            gradient = self.weights_in(gradient)

        def shorten_piece(place: Place, x: Tensor) -> None:
            shorten(
                x,
                start=start[:, place.in_message],
                lookahead=beta * momentum[:, place.in_message].float(),
                gradient=None if gradient is None else gradient[:, place.in_message],
                damping=damping,
            )

        edit_pieces(shorten_piece, view, view.weight_ranges)
        view.own = replace(view.own, is_shortened=torch.ones(len(start), 1))

    def take_turn(self, gradient: Tensor, round: int) -> tuple[Tensor, Vector]:
        """Keep a turn's mean gradient until `update`. Return the message's two scalars, [n, 2], and
        its tracker, which is computed on demand."""
        has_tracker = self._keep_gradient(gradient, round)
        tracker = self._own_tracker(has_tracker)
        norm = norm_of(tracker, self.view.weight_count, peers=len(gradient))
        log_norm = has_tracker * (norm + TINY).log()
        return torch.cat([has_tracker, log_norm], 1), tracker

    def _keep_gradient(self, gradient: Tensor, round: int) -> Tensor:
        """Store the round's mean gradient d in the memory, until `update`.

        Return 1 for each peer whose gradient is *sound*, and else 0, as [n, 1]. A sound gradient is
        finite, and its norm is not far above the norm in earlier rounds. Any other gradient is
        stored as zeros.
        """
        gradient = self.weights_in(gradient)
        norm = norm_of(gradient, self.view.weight_count, peers=len(gradient))
        norm = norm.nan_to_num(math.inf, math.inf)
        # Without an earlier norm above 0, the gradient is compared with itself, and so passes.
        reference_norm = _or(self.view.own.norm, norm).cpu()
        reference_norm = torch.where(reference_norm > 0, reference_norm, norm)
        is_sound = norm.isfinite() & (norm <= MAX_JUMP * reference_norm)
        has_tracker = is_sound.to(gradient.dtype)
        self.view.own = replace(
            self.view.own,
            gradient=gradient if is_sound.all() else gradient.where(is_sound, 0.0),
            has_tracker=has_tracker,
            norm=torch.minimum(norm, MAX_GROWTH * reference_norm),
            round=torch.full((len(gradient), 1), round),
        )
        return has_tracker

    def _own_tracker(self, has_tracker: Tensor) -> Vector:
        """Return t = d + λc, or zeros for a peer whose gradient is not sound."""
        gradient = self.gradient()
        correction_factor = KEPT * has_tracker.cpu()
        correction, _ = self.correction_and_momentum()
        return Computed(
            lambda part: torch.addcmul(
                gradient[:, part], correction[:, part].float(), correction_factor
            )
        )

    def update(self, passes: Passes) -> bool:
        """Run two passes over the weights, and choose the next turn's gains, damping and beta.

        The first pass stores the mean tracker in the lookahead's buffer, where it stays until the
        next `snapshot`. The second mixes the model, and updates the correction and the momentum.
        Return whether the first peer has sent a tracker, and one of its partners has not.
        """
        view = self.view
        shared = view.shared
        own = view.own
        has_tracker = _or(own.has_tracker, torch.zeros(len(view.x), 1)).cpu()
        tracker_share = passes.scalar(HAS_GRADIENT)  # the mixing weight of peers with a tracker

        # To save memory, Wt is stored in the lookahead's buffer. That is safe, because no step
        # reads the lookahead before the next `snapshot` has written it again.
        mean_tracker = view.correction_buffers().lookahead
        mean_norm = passes.mix_trackers(mean_tracker)
        mean_gradient = sample_of(mean_tracker, view.weight_ranges)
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

        model = sample_of(view.x, view.weight_ranges)
        evidence = Evidence(
            is_usable=is_usable,
            agreement=agreement_of(mean_norm, tracker_share * typical_norm),
            mean_tracker=mean_gradient,
            last_mean_tracker=_or(shared.mean_gradient, torch.zeros_like(model)).cpu(),
            steps_move=model - origin,
            model=model,
        )
        damping, beta = next_damping_and_beta(
            _or(own.agreed_damping, own.damping_like(view.x)),
            evidence,
            overlap_share=overlap_share(view.settings),
        )

        view.shared = replace(
            shared,
            momentum=vectors.momentum,
            beta=beta.to(vectors.momentum.dtype),
            mean_gradient=mean_gradient,
        )
        view.own = replace(
            own.after_mixing(),
            correction=vectors.correction,
            capped=vectors.capped,
            damping=damping,
            step_factor=damping.where(has_partner & (damping != UNKNOWN), 1.0),
        )
        return bool(has_tracker[0] > tracker_share[0] + SHARE_ERROR)

    def _has_partner(self, passes: Passes, mean_gradient: Tensor, tracker_share: Tensor) -> Tensor:
        """Whether the mean has the tracker of another peer, [n, 1]. `mean_gradient` is a sample."""
        if passes.tracker_count is not None:
            return torch.tensor([[passes.tracker_count > 1]])
        # Only the mean is known. Without a partner, it is the own tracker times its mixing weight.
        correction, _ = self.correction_and_momentum()
        own = KEPT * sample_of(correction) + sample_of(self.gradient())
        change = (mean_gradient - tracker_share * own).norm(dim=1, keepdim=True)
        has_partner: Tensor = change > ALONE * mean_gradient.norm(dim=1, keepdim=True)
        return has_partner

    def _apply_gains(self, capped: Tensor, gains: Gains, has_partner: Tensor) -> None:
        """Multiply each tensor's correction by its gain, or by 0 at a peer that is alone."""
        factors = gains.result(overlap_share(self.view.settings)) * has_partner

        def multiply(place: Place) -> None:
            corrections = capped[:, place.in_model]
            for index, columns in gains.tensors_in(place.in_message):
                # For one peer, a scalar saves a float32 copy of the tensor.
                factor = factors[0, index] if len(factors) == 1 else factors[:, index, None]
                corrections[:, columns].mul_(factor)

        map_places(multiply, self.view.weight_ranges, peers=len(factors))

    # The tensors.

    def gradient(self) -> Tensor:
        """Return the round's mean gradient d, or a view of zeros if it had none."""
        zeros = torch.zeros(()).expand(len(self.view.x), self.view.weight_count)
        return _or(self.view.own.gradient, zeros).cpu()

    def weights_in(self, vectors: Tensor) -> Tensor:
        """Return the exchanged weights of [n, …] on the CPU, without a copy if possible."""
        ranges = self.view.weight_ranges
        return vectors[:, ranges[0]].cpu() if len(ranges) == 1 else take_to_cpu(vectors, ranges)

    def _beta_by_peer(self) -> Tensor:
        """Return the factor of this round's lookahead, float32 [n, 1]."""
        zeros = torch.zeros(len(self.view.x), 1)
        return _or(self.view.shared.beta, zeros).to("cpu", torch.float32)

    def correction_and_momentum(self) -> tuple[Tensor, Tensor]:
        """Return both on the CPU, for reading. Before the first exchange, each is a broadcast view
        of one zero, which needs no space.
        """
        correction = self.view.own.correction
        momentum = self.view.shared.momentum
        if correction is not None and momentum is not None:
            return correction.cpu(), momentum.cpu()
        like = self.view.correction_buffers().gradient  # gives the dtype and n
        zeros = like.new_zeros(()).expand(len(like), self.view.weight_count)
        return zeros, zeros

    def _vectors(self, mean_tracker: Tensor) -> Vectors:
        """Return the tensors of the second pass, which changes some of them in place."""
        correction, momentum = self.correction_and_momentum()
        capped = self.view.correction_buffers().gradient
        # Copy the tensors if the old ones must stay as they are, or are still views of one zero.
        are_initial_views = correction is momentum
        if not self._in_place or are_initial_views:
            correction = correction.clone(memory_format=torch.contiguous_format)
            momentum = momentum.clone(memory_format=torch.contiguous_format)
        return Vectors(
            start=self.view.start.cpu(),
            gradient=self.gradient(),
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
