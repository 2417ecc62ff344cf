"""The interface of a decentralized learning algorithm: its work before and after each exchange.

Theory of operation. A round is `local`, an exchange, `mix`. `local` returns the peer's message,
float32 [m]: the exchanged vectors (d values each), then the scalars. `mix` gets W @ messages.

A round may send only a *part* of the message: one fragment, and never the personal layers. So the
caller uses two wrappers: `message` cuts the part out of the result of `local`, and `receive` puts
the mixed part back before it calls `mix`.

All methods work on n stacked peers, [n, …]. So the same object serves a peer in the network (n = 1,
it only knows its row of W) and the laboratory (all peers at once). Both call it through
`learner.algorithms.round`.

Rules kept here:
- an algorithm depends neither on the network nor on the laboratory, and treats each row separately;
- models and memory are on the trainer's device (but see `mixing_device`);
- its state between rounds is tensors [n, …] in `memory`. They are replaced, never changed in place,
  so that a copy of the dictionary is a copy of the state. Only `scaffold.ScaffoldRound` differs;
- users derive from these classes. So later releases must keep each public attribute, and the calls
  that the built-in algorithms make to it (docs/reference/surface.txt, tests/releases).
"""

from __future__ import annotations

import abc
from collections.abc import Callable
from functools import partial

import torch
from torch import Tensor

from learner.algorithms.by_clock import RoundClock
from learner.data.dataset import Dataset
from learner.job import settings as job
from learner.job.fields import Field, Kind, exact
from learner.job.references import check_tensor
from learner.model.fragments import Fragments, Ranges, take_to_cpu
from learner.model.sent_values import SentValues
from learner.training.device import CPU
from learner.training.evaluation import Evaluation
from learner.training.local_training import LocalTraining, Progress
from learner.training.trainer import select_prefix

Memory = dict[str, Tensor]
# Passed as the round where the result is the same for all rounds: for a size, or if the model has
# only one fragment.
ANY_ROUND = 1


class Algorithm(abc.ABC):
    """One algorithm, applied to the models of a trainer: the built-in one or a training script."""

    # The names of the vectors and of the scalars in a message, in order.
    exchanged: tuple[str, ...] = ("model",)
    scalars: tuple[str, ...] = ()
    # Whether `weigh` computes the mixing weights from the scalars.
    reweighs = False
    # Whether the first vector is the model, and `mix` replaces the model by the mixed one. Then an
    # async exchange can add the difference of two models that were sent earlier, which preserves
    # the models' sum. Other messages are averaged as they were sent.
    takes_over = False
    # Whether `local` changes the models only by `trainer.run`, and `mix` gets and changes only the
    # part that was exchanged. Other algorithms get whole messages.
    only_averages = False
    # For rounds by the clock, the caller sets this. It decides how many steps a round has.
    clock: RoundClock | None = None
    _trains = True  # False if `local` does not change the models

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        self.trainer = trainer
        self.settings = settings
        self.memory: Memory = {}
        self.traits = settings.traits
        self._round = 1  # the round of the last message
        self.__message: Tensor | None = None  # the whole last message, if `receive` needs it

    @abc.abstractmethod
    def local(self, round: int) -> Tensor:
        """Do the work of round `round` (from 1) before the exchange. Returns messages [n, m]."""

    def message(self, round: int, *, copy: bool = True) -> Tensor:
        """Call `local`, and return the part of its message that this round exchanges, on the CPU.
        Without `copy`, this may be the models themselves. Raises LearnerError (job) for a message
        of a wrong shape or type."""
        message = self.local(round)
        part = self.part(round)
        self._round = round
        method_name = f"{type(self).__name__}.local"
        dtype = str(self.x.dtype)
        check_tensor(message, shape=(len(self.x), part.size), who=method_name, wanted=dtype)
        # `part.size` is the length of the whole message, and `part.values` of what is sent. If only
        # a part is sent but `mix` needs whole messages, `receive` takes the rest from this one.
        mix_takes_part = self.only_averages and part.values < part.size
        self.__message = None if part.is_whole or mix_takes_part else self.__unshared(message)
        taken = message.cpu() if part.is_whole else take_to_cpu(message, part.ranges)
        return self.__unshared(taken) if copy else taken

    def __unshared(self, message: Tensor) -> Tensor:
        """Copy the message if it shares its memory with the models."""
        return message.clone() if message.data_ptr() == self.x.data_ptr() else message

    @abc.abstractmethod
    def mix(self, mixed: Tensor) -> None:
        """Update the models from W @ messages, float32 [n, m]."""

    def receive(self, mixed: Tensor) -> None:
        """Call `mix` with the exchanged part of W @ messages, which is on the CPU."""
        mixed = mixed.to(mixing_device(self))
        if self.__message is not None:
            mixed = self.part(self._round).put(self.__message.to(mixed.device), mixed)
        self.mix(mixed)

    def meet(self, mine: Tensor, theirs: Tensor) -> None:
        """Complete an exchange that took several rounds: x ← x + (theirs − mine) / 2, where both
        messages, float32 [n, m], are as they were sent. Called before `local`, and only for
        algorithms with the trait `over_rounds`.

        The neighbour does the same, so the sum of the models is preserved. Momentum ignores this
        step. Averaged buffers become the mean of the current ones and the neighbour's, because
        adding a difference could make a variance negative. Rows with equal messages do not change.
        """
        self.meet_by(0.5, mine, theirs)

    def meet_by(self, share: float | Tensor, mine: Tensor, theirs: Tensor) -> None:
        """Like `meet`, with the weight `share` in place of 1/2: a number, or [n, 1]. If peers are
        weighted by their records, it is the neighbour's fraction of the records of both."""
        device = mixing_device(self)
        if isinstance(share, Tensor):
            share = share.to(device)
        ranges = self.fragments.ranges(ANY_ROUND)
        current = take_to_cpu(self.x, ranges).to(device)
        # `current` has the weights, followed by `fragments.exact` values of averaged buffers.
        weight_count = current.shape[1] - self.fragments.exact
        mine = mine.to(device)
        theirs = theirs.to(device)
        rows_differ = (mine != theirs).any(dim=1, keepdim=True)
        mine = self.models(mine)
        theirs = self.models(theirs)
        stepped = current[:, :weight_count] + share * (theirs - mine)[:, :weight_count]
        buffers = (1 - share) * current[:, weight_count:] + share * theirs[:, weight_count:]
        changed = torch.where(rows_differ, torch.cat([stepped, buffers], dim=1), current)
        self.trainer.put(changed, ranges)

    def restart(self) -> None:
        """The set of peers changed: reset state whose sum over all peers must stay constant."""
        if self.traits.keeps_sum:
            self.memory = {}

    def forget(self) -> None:
        """The models were replaced from outside: reset all state."""
        self.memory = {}
        self.trainer.reset_optimizer()

    def weigh(self, weights: Tensor, scalars: Tensor) -> Tensor:
        """The mixing weights [r, s], from rows of W [r, s] and the senders' scalars [s, …]. Each
        row sums to 1."""
        return weights

    def models(self, messages: Tensor) -> Tensor:
        """Extract the models, float32 [s, d], from whole messages [s, m]. This serves to measure
        how far the peers' models are apart.
        """
        return messages[:, : self.dimension]

    def _take_steps(self) -> None:
        if self.clock is None:
            self.trainer.run(self.trainer.steps_left)
            return
        for _ in self.clock.steps():
            self.trainer.run(1)
        self.clock.normalise()  # scales the update to the effective steps

    # Helpers for subclasses.

    @property
    def dimension(self) -> int:
        """d, the length of a model."""
        return self.trainer.layout.dimension

    @property
    def message_values(self) -> int:
        """How many values a round exchanges."""
        return self.part(ANY_ROUND).values

    def part(self, round: int) -> SentValues:
        """Describe the part of a message that this round exchanges."""
        # A ROUND field is averaged as it was sent. For a STATE field, differences may be sent (see
        # `takes_over`). With `algorithm.contraction`, `mix` goes beyond the mixed model, so there
        # the model stays a ROUND field. The scalars are `exact`: they are never rounded.
        fields = [Field(name, Kind.ROUND) for name in self.exchanged]
        if self.takes_over and not self.settings.accelerates:
            fields[0] = Field(fields[0].name, Kind.STATE)
        fields += map(exact, self.scalars)
        fragments = self.fragments
        is_plain = self.settings.gossip.wire == "fp32" and fragments.count == 1
        # `sends_trained_part` is true if messages leave out the frozen weights.
        if is_plain and not self.settings.sends_trained_part and not fragments.personal:
            return SentValues.whole(fragments, fields)
        return SentValues.of(fragments, round, fields)

    def as_message(self) -> Tensor:
        """The models as a message, float32 [n, m] on the CPU, if the algorithm sends one model."""
        return take_to_cpu(self.x, self.part(ANY_ROUND).ranges)

    @property
    def fragments(self) -> Fragments:
        """The parts of a model that the rounds exchange; by default the whole model."""
        return Fragments.of(
            self.trainer.layout,
            self.settings.gossip.fragments,
            but_fixed=self.settings.sends_trained_part,
        )

    def take_fragment(self, round: int) -> Tensor:
        """Return the whole models as the result of `local`, float32 [n, d]. Despite this method's
        name, it is `message` that cuts out the round's fragment.
        """
        self._round = round
        return self._as_result()

    def _as_result(self) -> Tensor:
        """Return the models for `local` to return. A user's class gets a copy."""
        return self.x if is_built_in(self) else self.x.clone()

    def put_fragment(self, mixed: Tensor) -> None:
        """Replace the models by the argument of `mix`, which has either whole models or only the
        exchanged fragment.
        """
        is_part = mixed.shape[1] == self.fragments.values
        self.trainer.put(mixed, self.exchanged_ranges if is_part else None)

    @property
    def exchanged_ranges(self) -> Ranges:
        """The values of the models that the last message exchanged."""
        return self.fragments.ranges(self._round)

    @property
    def shared_ranges(self) -> Ranges:
        """The ranges of a model without its personal layers, which are never exchanged."""
        fragments = self.fragments
        return fragments.ranges(ANY_ROUND) if fragments.personal else (slice(0, self.dimension),)

    @property
    def x(self) -> Tensor:
        """The models, float32 [n, d]; not to be changed in place."""
        return self.trainer.x

    def split(self, messages: Tensor) -> tuple[Tensor, ...]:
        """The vectors in messages [n, m], each [n, d], and the scalars [n, …] if there are any."""
        sizes = [self.dimension] * len(self.exchanged)
        if self.scalars:
            sizes.append(len(self.scalars))
        return torch.split(messages, sizes, dim=1)

    def with_own_buffers(self, x: Tensor) -> Tensor:
        """x, float32 [n, d], with the current averaged buffers (BatchNorm statistics). Buffers are
        mixed, but momentum or a difference must not change them: a variance has to stay
        positive."""
        trained = self.trainer.layout.trained
        if trained == self.dimension:
            return x
        return torch.cat([x[:, :trained], self.x[:, trained:]], dim=1)

    def zeros(self) -> Tensor:
        """float32 [n, d]."""
        return torch.zeros_like(self.x)

    def evaluate(self, dataset: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """Evaluate every model on the held-out samples; empty without any. If `keeps` is true, the
        results include the predictions.
        """
        return self.trainer.evaluate(dataset, keeps=keeps)

    # Progress and state.

    def take_progress(self) -> Progress:
        """The training losses since the last call."""
        return self.trainer.take_progress()

    def state(self, *, copy: bool = True) -> dict[str, Tensor]:
        """Everything that later rounds depend on: a copy, or the tensors themselves."""
        device = mixing_device(self)
        own_state = {f"memory.{name}": tensor.to(device) for name, tensor in self.memory.items()}
        if self.clock is not None:
            own_state |= {f"clock.{name}": tensor for name, tensor in self.clock.state().items()}
        return {**self.trainer.state(copy=copy), **own_state}

    def savepoint(self, *, mixes: bool) -> Callable[[], None]:
        """Return a function that undoes the next `mix` (if `mixes` is true) or the next `local`.
        Only the state that this call can change is copied.
        """
        memory = dict(self.memory)
        failed_local_keeps_models = self.trainer.fails_unchanged or not self._trains
        # With `only_averages`, `mix` changes only the memory and the exchanged values. A `local` is
        # undone only after it has failed. If a failure leaves the models unchanged, only the memory
        # has to be put back.
        is_partial_copy_enough = self.only_averages and (mixes or failed_local_keeps_models)
        if not is_partial_copy_enough:
            return partial(self.restore, self.state())
        saved_values = take_to_cpu(self.x, self.exchanged_ranges) if mixes else None

        def undo() -> None:
            self.memory = memory
            if saved_values is not None:
                self.trainer.put(saved_values, self.exchanged_ranges)

        return undo

    def restore(self, state: dict[str, Tensor]) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's."""
        self.trainer.restore(state)
        if self.clock is not None:
            self.clock.restore(select_prefix("clock.", state))
        memory = select_prefix("memory.", state)
        self.memory = {name: tensor.to(mixing_device(self)) for name, tensor in memory.items()}


def mixing_device(algorithm: Algorithm) -> torch.device:
    """Where `mix` gets its messages, and where the memory is between rounds. The built-in
    algorithms that only average use the CPU, which leaves a GPU's memory to the steps."""
    return CPU if algorithm.only_averages and is_built_in(algorithm) else algorithm.x.device


def takes_steps(algorithm: Algorithm) -> bool:
    """Return False for an algorithm that only mixes."""
    return algorithm._trains  # noqa: SLF001 (a public attribute would be a promise to users)


def is_built_in(algorithm: Algorithm) -> bool:
    """Return False for a user's class. That may keep or change tensors, so it gets copies."""
    return type(algorithm).__module__.startswith("learner.")
