"""One member's arithmetic in a history whose entries may each have only a fragment of the model.

Theory of operation. A fragment is exchanged as a model of its own, by a `SlicedMember`. It has its
own damping and its own gains. Its large tensors are views of those of the whole model. So a
checkpoint or a joint state looks the same with any number of fragments, and that number may change
between two turns.

Rules kept here:
- the whole model has only one beta. So a fragment multiplies its momentum by its beta, and the
  whole beta is 1. The reference keeps its bits, and the momentum is the lookahead;
- while the model is streamed, the joint weights are the trainer's `x`, and the momentum is the
  script's lookahead. `stop` sets them aside (`learner.exchange.joint_model`);
- the joint state changes only with an entry, because others may download it until then;
- a history may begin to stream after a whole turn. Its first entry takes one fragment of that turn,
  and the others stay in the script.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import cast

import torch
from torch import Tensor

from gossipd.system.pages import release_heap
from learner.aggregation.pieces import Vector, first_row
from learner.algorithms.base import Algorithm
from learner.algorithms.scaffold import Scaffold, ScaffoldRound, use_damping
from learner.algorithms.scaffold_state import OwnState
from learner.exchange.interface import Answer, Completed, WeightedMessage
from learner.exchange.joint_model import JointModel
from learner.exchange.sliced.member import SlicedMember
from learner.job.streaming import WHOLE, Fragment, Leg
from learner.model.fragments import put
from learner.model.passing_copies import copy_row
from learner.protocol.channel import Received
from learner.protocol.rounds import Mix
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    ReduceSlice,
    SliceCommand,
    TakeJointState,
)
from learner.script.fragments import FragmentTrainer
from learner.script.trainer import ScriptTrainer
from learner.training.local_training import CORRECTION_DTYPE, LocalTraining


class _Part:
    """One fragment, with the objects that exchange a model."""

    def __init__(self, whole: JointModel, trainer: FragmentTrainer) -> None:
        self._whole = whole
        self.trainer = trainer
        algorithm = whole.arithmetic.algorithm
        self.algorithm = type(algorithm)(cast("LocalTraining", trainer), algorithm.settings)
        joint = JointModel(self.algorithm)
        self.member = SlicedMember(joint)
        self.round = joint.arithmetic
        own = whole.arithmetic.own
        self.round.own = OwnState(damping=own.damping, step_factor=own.step_factor)

    def cut(self, parts: Sequence[int]) -> tuple[int, ...]:
        """Prepare for the slices of a head's `parts`, and return the parts to use.

        They are sorted, so that a slice has few long blocks. Otherwise the work and the headers for
        each block would grow with the number of fragments.
        """
        in_order = tuple(sorted(parts))
        if self.round.parts != in_order:
            joint = JointModel(self.algorithm)
            self.round = joint.arithmetic
            self.round.parts = in_order
            self.member = self.member.moved_to(joint)
        return in_order

    def bind(self) -> None:
        """View the whole model's tensors as they are now."""
        weights, _ = self.trainer.ranges
        self._whole.remainder()  # creates it
        whole = self._whole.arithmetic
        self.round.shared = whole.shared.part(weights)
        correction, remainder = (
            None if tensor is None else tensor[:, weights]
            for tensor in (whole.own.correction, whole.own.remainder)
        )
        self.round.own = replace(
            self.round.own, correction=correction, remainder=remainder, capped=None, round=None
        )

    def end_turn(self, round: int, gradient: Tensor | None, *, may_edit: bool) -> None:
        """Make a message of the weights in the trainer."""
        self.trainer.gradient = gradient
        self.trainer.may_edit = may_edit
        self.member.on_turn(first_row(self.round.snapshot(round, copy=False)))


class StreamedMember:
    """Gives each command of `learner.protocol.slices` to the member of its fragment."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint
        self._round = joint.arithmetic
        self._whole = SlicedMember(joint)
        self._parts: dict[Fragment, _Part] = {}
        self.algorithm: Algorithm = self._round.algorithm
        """That of the last message or entry, which has its damping."""

    @property
    def _trainer(self) -> ScriptTrainer:
        trainer = self._round.algorithm.trainer
        assert isinstance(trainer, ScriptTrainer), "only a script's job streams"
        return trainer

    @property
    def is_streaming(self) -> bool:
        """Whether the trainer's `x` is the joint model."""
        trainer = self._round.algorithm.trainer
        return isinstance(trainer, ScriptTrainer) and trainer.is_streamed

    def on_turn(self, message: Vector | None) -> None:
        """Take the message of a whole turn; None if that had no steps, or is undone."""
        self._whole.on_turn(message)
        for part in self._parts.values():
            part.member.on_turn(None)

    def forget(self) -> None:
        """Drop all that belongs to a history."""
        self._whole.forget()
        self.stop()

    def begin_leg(self) -> None:
        """Stream from now on. The last entry may have had the whole model."""
        if not self.is_streaming:
            if isinstance(self._round, ScaffoldRound):
                self._round.correct_steps()
            self._share_weights(sent=None, has_joint_buffers=True)

    def take_leg(self, round: int, leg: Leg) -> None:
        """Let the script take a leg, and keep the fragment that it sends."""
        trainer = self._trainer
        part = self._part(leg.fragment)
        part.trainer.load(weights=trainer.x)  # for the remainders of 16-bit weights
        trainer.run(trainer.steps_left)
        if not trainer.has_fragment:
            return
        sent = trainer.model.memory.sent
        part.trainer.load(weights=sent if trainer.has_ended else None, buffers=sent)
        gradient = part.trainer.written_gradient if trainer.has_gradient else None
        part.end_turn(round, gradient, may_edit=not trainer.has_ended)

    def stop(self) -> None:
        """Stream no more. The script keeps its weights, and sends them all after its next turn."""
        self._drop_parts()
        self.algorithm = self._round.algorithm
        if not self.is_streaming:
            return
        self._joint.set_aside()
        self._trainer.stop_streaming()

    def answer(self, command: SliceCommand, payload: Received) -> Answer:
        """Return the reply to a command, and its payload."""
        if isinstance(command, EncodeSlices | ReduceSlice) and command.fragment != WHOLE:
            part = self._part(command.fragment)
            if isinstance(command, EncodeSlices):
                self._take_from_whole_turn(part)
            command = replace(command, parts=part.cut(command.parts))
            answer = part.member.answer(command, payload)
            if isinstance(command, ReduceSlice):
                part.member.shrink()  # the other fragments come first
            return answer
        if isinstance(command, TakeJointState):
            if self._parts:  # a faulty donor must not cost the fragment that waits for its entry
                self._whole.check_state(command, payload)
            self.stop()
        return self._whole.answer(command, payload)

    def apply(self, command: Mix, layout: EntryLayout, payload: Received) -> Completed:
        """Apply an entry to the joint model, and give the script its fragment."""
        if layout.fragment == WHOLE:
            self.stop()
            return self._whole.apply(command, layout, payload)
        trainer = self._trainer
        part = self._part(layout.fragment)
        self._take_from_whole_turn(part)
        if not part.member.has_turn:
            part.trainer.load(buffers=trainer.x)  # for a slice without a result
            trainer.drop_last_weights()  # they would take the missed entries back
        if not self.is_streaming:
            sent = layout.fragment if self._whole.has_turn else None
            self._share_weights(sent=sent, has_joint_buffers=False)
        if isinstance(self._round, ScaffoldRound):
            self._share_momentum()
        layout = replace(layout, parts=part.cut(layout.parts))
        part.bind()
        use_damping(part.algorithm, torch.tensor([[command.damping]]))
        completed = part.member.apply(command, layout, payload)
        self._keep_result(part, command.round)
        self._joint.on_fragment(layout.fragment)
        if (judged := completed.judged) is None:
            return completed
        model = copy_row(self._joint.scratch, trainer.x)
        put(model, part.trainer.ranges, cast("Tensor", judged.message)[None])
        return replace(completed, judged=WeightedMessage(model[0], judged.weight))

    def _part(self, fragment: Fragment) -> _Part:
        if fragment not in self._parts:
            self._drop_parts()
            memory = self._trainer.model.memory
            fragments = (Fragment(number, fragment.count) for number in range(fragment.count))
            self._parts = {
                each: _Part(self._joint, FragmentTrainer(memory, each)) for each in fragments
            }
            if (apart := self._whole.bounds_apart) is not None:
                for part in self._parts.values():
                    part.member.bounds_apart = apart[:, part.trainer.tensors]
        part = self._parts[fragment]
        part.bind()
        self.algorithm = part.algorithm
        return part

    def _drop_parts(self) -> None:
        """Also free their memory: a whole turn needs the room, and smaller fragments need less."""
        if not self._parts:
            return
        self._parts = {}
        self._trainer.model.memory.release_fragment()
        release_heap()  # the reducers' remainders were many small blocks

    def _take_from_whole_turn(self, part: _Part) -> None:
        if part.member.has_turn or not self._whole.has_turn:
            return
        x = self._trainer.x
        part.trainer.load(weights=x, buffers=x)
        gradient = self._round.own.gradient
        weights, _ = part.trainer.ranges
        # The turn's change is shortened already.
        part.end_turn(0, None if gradient is None else gradient[:, weights], may_edit=False)

    def _share_weights(self, *, sent: Fragment | None, has_joint_buffers: bool) -> None:
        """Make `x` the joint weights, which the script loads unless it has `sent` a fragment."""
        self._trainer.begin_streaming(sent=sent, has_joint_buffers=has_joint_buffers)
        weights = self._trainer.x[:, : self._round.weight_count]
        weights.copy_(self._round.start)
        self._round.shared = replace(self._round.shared, start=weights)
        self._round.own = replace(self._round.own.after_mixing(), capped=None)

    def _share_momentum(self) -> None:
        """Make the script's lookahead the momentum, and complete the state of `scaffold`."""
        shared = self._round.shared
        lookahead = self._trainer.correction_buffers().lookahead
        if shared.momentum is lookahead:
            return
        zeros = partial(torch.zeros, 1, self._round.weight_count, dtype=CORRECTION_DTYPE)
        _scale(shared.momentum, shared.beta, out=lookahead)
        self._round.shared = replace(
            shared,
            momentum=lookahead,
            beta=lookahead.new_ones(1, 1),
            last_tracker=zeros() if shared.last_tracker is None else shared.last_tracker,
        )
        if self._round.own.correction is None:
            self._round.own = replace(self._round.own, correction=zeros())

    def _keep_result(self, part: _Part, round: int) -> None:
        """Bring the whole model up to date with what a fragment has not changed in place."""
        whole = self._round.algorithm
        if isinstance(whole, Scaffold) and isinstance(part.algorithm, Scaffold):
            shared = part.round.shared
            assert shared.momentum is not None
            _scale(shared.momentum, shared.beta, out=shared.momentum)
            own = part.round.own
            self._round.own = replace(
                self._round.own,
                round=torch.tensor([[round]]),
                damping=own.damping,
                step_factor=own.step_factor,
                norm=None,
            )
            whole.incomplete_rounds = part.algorithm.incomplete_rounds
        self._whole.forget()
        part.trainer.store_buffers(self._trainer.x)
        self._trainer.on_result(part.trainer.ranges)


def _scale(momentum: Tensor | None, beta: Tensor | None, *, out: Tensor) -> None:
    """Compute the lookahead. With a beta of 0, the members' momenta may differ, and so would the
    signs of their products."""
    if momentum is None or beta is None or not beta:
        out.zero_()
    else:
        torch.mul(beta, momentum, out=out)
