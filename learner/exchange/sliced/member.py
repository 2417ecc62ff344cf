"""Carries out the commands of `learner.protocol.slices` for one member.

Each entry has one fragment of the model, and the whole model is the fragment `WHOLE`. Its `Sync`
does the arithmetic. This module chooses the sync, and moves the joint state.

Rules kept here:
- the joint state changes only with an entry, because others may download it until then;
- while the model is streamed, the joint state is in memory that the script reads. `stop` sets it
  aside (`learner.exchange.joint_model`);
- a history may begin to stream after a whole turn. Its first entry takes one fragment of that turn,
  and the others stay in the script.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any, assert_never, cast

from torch import Tensor

from gossipd.system.pages import release_heap
from learner.aggregation.pieces import Vector
from learner.algorithms import round_of
from learner.algorithms.joint import JointScaffoldRound, digest_of
from learner.algorithms.scaffold import ScaffoldRound, count_round
from learner.errors import LearnerError
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed, WeightedMessage
from learner.exchange.joint_model import JointModel
from learner.exchange.sliced import joint_state
from learner.exchange.sliced.fragment_view import FragmentView
from learner.exchange.sliced.slice_code import Summary
from learner.exchange.sliced.sync import Sync
from learner.job.fields import HAS_GRADIENT, LOG_NORM
from learner.job.streaming import WHOLE, Fragment, Leg
from learner.model.fragments import put
from learner.model.passing_copies import copy_row
from learner.protocol.channel import Buffer, Received
from learner.protocol.rounds import Mix
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    FoundHistory,
    GiveJointState,
    JointStateMoved,
    ReduceSlice,
    SliceCommand,
    SliceReduced,
    SlicesEncoded,
    TakeJointState,
)
from learner.script.trainer import ScriptTrainer


class SlicedMember:
    """One member of a history. Its methods raise LearnerError."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint
        self._algorithm = joint.view.algorithm
        self._whole = Sync(joint.view, WHOLE)
        self._fragments: dict[Fragment, Sync[FragmentView]] = {}

    @property
    def _trainer(self) -> ScriptTrainer:
        trainer = self._algorithm.trainer
        assert isinstance(trainer, ScriptTrainer), "only a script's job streams"
        return trainer

    @property
    def is_streaming(self) -> bool:
        """Whether the trainer's `x` is the joint model."""
        trainer = self._algorithm.trainer
        return isinstance(trainer, ScriptTrainer) and trainer.legs.is_streamed

    # The steps.

    def on_turn(self, message: Vector | None) -> None:
        """Take the message of a whole turn; None if that had no steps, or is undone."""
        self._whole.on_turn(None if message is None else self._summary_in(message))
        for sync in self._fragments.values():
            sync.on_turn(None)

    def _summary_in(self, message: Vector) -> Summary:
        fields = self._joint.fields
        if not fields.has_trackers:
            return Summary()
        exact = fields.exact_of(message)
        has_tracker = fields.exact_field(exact, HAS_GRADIENT).item()
        return Summary(has_tracker, fields.exact_field(exact, LOG_NORM).item())

    def take_leg(self, round: int, leg: Leg) -> None:
        """Let the script take a leg, and keep the fragment that it hands over."""
        trainer = self._trainer
        if not self.is_streaming:  # the last entry had the whole model
            if isinstance(steps := round_of(self._algorithm), ScaffoldRound):
                steps.correct_steps()
            self._stream(sent=None, has_joint_buffers=True)
        sync = self._sync_of(leg.fragment)
        view = sync.view
        view.share_damping()
        view.load_weights(trainer.x)  # for the remainders of 16-bit weights
        trainer.run(trainer.steps_left)
        if not trainer.has_fragment:
            return
        view.load_buffers(trainer.model.memory.sent)
        has_ended = trainer.attached.has_ended
        if has_ended:
            view.load_weights(trainer.model.memory.sent)
        gradient = view.memory.gradient if trainer.dialog.has_gradient else None
        # A script that ends may have loaded its best weights, which must arrive as they are.
        _end_turn(sync, gradient, round, may_shorten=not has_ended)

    def forget(self) -> None:
        """Drop all that belongs to a history."""
        self._whole.forget()
        self.stop()

    def stop(self) -> None:
        """Stream no more. The script keeps its weights, and sends them all after its next turn."""
        self._drop_fragments()
        if self.is_streaming:
            self._joint.set_aside()
            self._trainer.legs.stop()

    # The exchange.

    def answer(self, command: SliceCommand, payload: Received) -> Answer:
        """Return the reply to a command, and its payload."""
        began = time.perf_counter()
        joint = self._joint
        match command:
            case FoundHistory():
                self._found(payload)
                return JointStateMoved(joint.digest), NO_PAYLOAD
            case GiveJointState():
                return JointStateMoved(joint.digest), self._give_state(command)
            case TakeJointState():
                self._take_state(command, payload[0] if isinstance(payload, tuple) else payload)
                return JointStateMoved(joint.digest), NO_PAYLOAD
            case EncodeSlices():
                changes = self._sync_with_turn(command.fragment).encode(command)
                reply = SlicesEncoded(tuple(map(len, changes)), time.perf_counter() - began)
                return reply, memoryview(b"".join(changes))
            case ReduceSlice():
                sync = self._sync_with_turn(command.fragment)
                rejected, unchanged, result = sync.reduce(command, payload)
                seconds = time.perf_counter() - began
                return SliceReduced(rejected, seconds, unchanged), memoryview(result)
            case _:
                assert_never(command)

    def apply(self, command: Mix, layout: EntryLayout, payload: Received) -> Completed:
        """Apply an entry to the joint model, and give the trainer what has changed."""
        fragment = layout.fragment
        if fragment == WHOLE:
            self.stop()
            completed = self._whole.apply(command, layout, payload)
        else:
            completed = self._apply_to_fragment(command, layout, payload)
        self._joint.on_entry(fragment)
        if fragment.number == fragment.count - 1:
            count_round(self._algorithm, is_incomplete=completed.is_incomplete)
        return completed

    def _apply_to_fragment(self, command: Mix, layout: EntryLayout, payload: Received) -> Completed:
        trainer = self._trainer
        sync = self._sync_with_turn(layout.fragment)
        view = sync.view
        if sync.summary is None:
            view.load_buffers(trainer.x)  # for a slice without a result
            trainer.legs.drop_last_weights()  # they would take the missed entries back
        if not self.is_streaming:
            sent = None if self._whole.summary is None else layout.fragment
            self._stream(sent=sent, has_joint_buffers=False)
        if isinstance(sync.round, JointScaffoldRound):
            self._joint.share_momentum()
        view.refresh()
        completed = sync.apply(command, layout, payload)
        view.complete_entry()
        self._whole.forget()
        trainer.legs.on_result(*view.in_model)
        trainer.correct_by(None)  # from now on, each result brings the correction of its fragment
        if (judged := completed.judged) is None:
            return completed
        model = copy_row(self._joint.scratch, trainer.x)
        put(model, view.in_model, cast("Tensor", judged.message)[None])
        return replace(completed, judged=WeightedMessage(model[0], judged.weight))

    # The fragments.

    def _sync_of(self, fragment: Fragment) -> Sync[FragmentView]:
        if fragment not in self._fragments:
            self._drop_fragments()
            for number in range(fragment.count):
                each = Fragment(number, fragment.count)
                view = FragmentView(self._joint.view, self._trainer.model.memory, each)
                sync = self._fragments[each] = Sync(view, each)
                if (apart := self._whole.bounds_apart) is not None:
                    sync.bounds_apart = apart[:, view.tensors]
        self._whole.round.remainder()  # creates it
        sync = self._fragments[fragment]
        sync.view.refresh()
        return sync

    def _sync_with_turn(self, fragment: Fragment) -> Sync[Any]:
        """Return a fragment's sync. After a whole turn, it gets its part of that turn."""
        if fragment == WHOLE:
            return self._whole
        sync = self._sync_of(fragment)
        if sync.summary is None and self._whole.summary is not None:
            whole = self._joint.view
            sync.view.load_weights(whole.x)
            sync.view.load_buffers(whole.x)
            gradient = whole.own.gradient
            if gradient is not None:
                gradient = gradient[:, sync.view.in_model[0]]
            _end_turn(sync, gradient, 0, may_shorten=False)  # it is shortened already
        return sync

    def _drop_fragments(self) -> None:
        """Also free their memory: a whole turn needs the room, and smaller fragments need less."""
        if not self._fragments:
            return
        self._fragments = {}
        self._trainer.model.memory.release_fragment()
        release_heap()  # the reducers' remainders were many small blocks

    def _stream(self, *, sent: Fragment | None, has_joint_buffers: bool) -> None:
        self._trainer.begin_streaming(sent=sent, has_joint_buffers=has_joint_buffers)
        self._joint.share_weights()

    # The joint state.

    def _found(self, payload: Received) -> None:
        """Begin a history, between a turn and its exchange. With an earlier model in `payload`,
        this peer's first change has all that it has trained since."""
        joint = self._joint
        parts = payload if isinstance(payload, tuple) else (payload,)
        count = joint.view.weight_count
        state = joint_state.of_model(parts[0], weight_count=count) if parts else None
        if state is None or (digest := digest_of(state)) == joint.digest:
            joint.found()
            return
        joint.take_state(state, digest=digest)
        self._whole.mark_apart()

    def _give_state(self, command: GiveJointState) -> memoryview:
        joint = self._joint
        if not command.digest or command.digest != joint.digest:
            raise LearnerError("job", "this peer has another joint model by now")
        return joint_state.encode(
            joint.view.shared,
            weight_count=joint.view.weight_count,
            trailer=command.trailer,
            scratch=joint.scratch,
        )

    def _take_state(self, command: TakeJointState, data: Buffer) -> None:
        """Change to another history, between a turn and its exchange. `data` is empty if this peer
        has its joint state already. An invalid state changes nothing."""
        joint = self._joint
        whole = self._whole
        state = None
        if len(data) or command.digest != joint.digest:
            count = joint.view.weight_count
            state = joint_state.decode(data, weight_count=count, digest=command.digest)
        self.stop()
        if state is None:
            joint.found()
            joint.drop_remainder()
        else:
            joint.take_state(state, digest=command.digest)
        whole.reducer.forget()
        whole.on_turn(whole.summary if command.keeps_turn else None)
        if not command.keeps_turn:
            whole.bounds_apart = None
            if command.own_share:
                whole.keep_own_share(command.own_share)


def _end_turn(
    sync: Sync[FragmentView], gradient: Tensor | None, round: int, *, may_shorten: bool
) -> None:
    """Take the values in a fragment's view as the result of a turn, with this mean gradient."""
    summary = Summary()
    if isinstance(sync.round, JointScaffoldRound):
        rule = sync.round.rule
        sync.view.own = sync.view.own.without_message()
        if may_shorten and rule.must_shorten:
            rule.shorten(gradient)
        if gradient is not None:
            scalars, _ = rule.take_turn(gradient, round)
            summary = Summary(*scalars[0].tolist())
    sync.on_turn(summary)
