"""Builds a job's data, model and algorithm on one peer, and answers the daemon's commands.

A method of `Session` returns the reply and its payload. A command either succeeds completely or
leaves the state unchanged.

A usual round is two commands, `run_local` and `mix`. The algorithm decides what is sent, and how
the average updates the model. Between the two commands, there may be `encode` (with a plan),
`run_ahead` (with `training.delay`) or `exchange` (with secure aggregation).
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import torch

from gossipd.messages import NO_MESSAGE, Message
from gossipd.script.model import frozen
from gossipd.secret_noise import Secret
from gossipd.system.pages import release_heap
from gossipd.system.scratch import Scratch
from learner import algorithms
from learner.algorithms.by_clock import RoundClock
from learner.algorithms.finishing import Finishes, finish
from learner.algorithms.revisions import revision_of
from learner.algorithms.scaffold import Scaffold, damping_of, step_factor_of
from learner.attacks.live_attacker import Attacker, training_data
from learner.data.dataset import Dataset
from learner.data.held_out.records import Records
from learner.errors import LearnerError
from learner.exchange.copies.top_k_copies import TopKCopies
from learner.exchange.influence import Influence
from learner.exchange.interface import NO_PAYLOAD, Answer, Exchange
from learner.exchange.rounds.merging import Merging
from learner.exchange.rounds.peer import GossipExchange
from learner.exchange.sums.exchange import SumExchange
from learner.job.byzantine.attacks import why_cannot_act
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.kernels import loading
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.model import checkpoint
from learner.model.vector import Layout
from learner.privacy import budget
from learner.protocol import messages, tensors
from learner.protocol.channel import Received
from learner.protocol.shared_memory import Pool
from learner.protocol.slices import SliceCommand
from learner.protocol.sums import SumCommand
from learner.schema import SchemaError
from learner.script.outliers import TurnGuard
from learner.script.shared_model import stored_layout
from learner.script.trainer import ScriptTrainer
from learner.session import candidates, needs
from learner.session.background_files import READS, BackgroundFiles, Changes
from learner.session.figures import why_not_chosen
from learner.session.files import ModelFiles
from learner.session.held_out import RunData
from learner.session.joining import Joining
from learner.session.local_model import LocalModel, accuracy_and_loss, take_steps
from learner.session.pauses import Pause, Pauses
from learner.training import assembly
from learner.training.device import missing_gpu
from learner.training.leaks import Leaks
from learner.training.local_training import LocalTraining, Progress
from learner.training.noise_choice import choose_noise
from learner.training.outliers import BatchGuard

NEED_WEIGHTS = (messages.Snapshot, messages.Export, messages.SaveCheckpoint)


class Session:
    """A configured job. `learner.protocol.messages` describes each command and its reply."""

    def __init__(self, command: messages.Configure, pause: Pause, pool: Pool | None = None) -> None:
        """Load data and model, and the newest checkpoint if `command.resume`. `pause` is called
        between two batches of long work; `pool` has the memory for messages. Raises
        LearnerError."""
        if command.threads > 0:
            torch.set_num_threads(command.threads)
        self._job = _job(command)
        self._pauses = Pauses(pause)
        self._background = BackgroundFiles(self._model_changes)
        self._pool = pool
        self._scratch = Scratch(Path(command.checkpoint_dir))
        self._ahead_s = 0.0  # the duration of the next round's steps that were taken early
        # The split into training and held-out data depends on which earlier run the model
        # continues, but that is known only after the model is built. So guess the first of
        # `command.earlier`, which lists the candidates' folders, and build again if that was wrong.
        guessed_run = Path(command.earlier[0][0]).name if command.earlier else ""
        self._build(command, guessed_run)
        if not self._run_data.fits(self._continued_run):
            self._build(command, self._continued_run)
        self._run_data.begin(self._model.round, self._model.trained)

    def _build(self, command: messages.Configure, continues: str) -> None:
        """Build all parts. The data are split so that the model can continue the earlier run named
        `continues`, which is '' for none.
        """
        self._run_data = RunData(self._job, command, continues, self._pauses.for_features)
        self._data = self._run_data.dataset
        if command.lie and not self._job.trains_script:  # an attacker may train on falsified data
            self._data = training_data(self._data, command.lie)
        self._build_trainer(command)
        self._algorithm = algorithms.build(self._trainer, self._job)
        # In rounds by the clock, a script's trainer has its own clock.
        if self._job.training.round_s and self._script is None:
            clock = RoundClock(self._trainer, self._job, lambda: self._pauses.worked_s)
            self._algorithm.clock = clock
        folder = Path(command.checkpoint_dir)
        attacker = _attacker(self._job, command)
        self._exchange = self._new_exchange(command, attacker)
        self._merging = Merging(
            self._job, self._trainer, part=command.part, attacker=attacker, pool=self._pool
        )
        self._influence = Influence(self._job, self._algorithm, self._data, self._scratch)
        self._leaks: Leaks | None = None  # built by the first `attack`
        self._part = command.part
        self._model = LocalModel(
            self._job, self._data, self._trainer, self._algorithm, self._exchange, self._scratch
        )
        self._joining = Joining(self._model, self._copies, folder)
        self._files = ModelFiles(
            self._model,
            folder,
            command.posted or command.job,
            command.least_records,
            self._background,
        )
        self._trainer.between_steps = self._between_steps
        self._resume(command)

    def _build_trainer(self, command: messages.Configure) -> None:
        """Set `_trainer` and `_guard`. `_script` is the same object as `_trainer` if a training
        script takes the steps, and None with the built-in trainer.
        """
        self._script = self._script_trainer(command) if self._job.trains_script else None
        self._trainer: LocalTraining
        self._guard: BatchGuard | TurnGuard | None
        self._needs = needs.Statement()  # a script is told its own
        if self._script is not None:
            self._trainer = self._script
            self._guard = self._script.dialog.guard
            self._device_warning = NO_MESSAGE
            return

        def admit(model: torch.nn.Module, layout: Layout) -> None:
            folder = Path(command.checkpoint_dir)
            if not checkpoint_files(folder):  # a run that has begun goes on
                self._needs = needs.check_room(self._job, model, layout, folder)

        trainer = assembly.one_peer(
            self._job, self._data, command.part, command.device, Secret(), admit=admit
        )
        if self._job.training.guard and not self._job.privacy.active:
            trainer.guard = BatchGuard(trainer)
        self._trainer = trainer
        self._guard = trainer.guard
        self._device_warning = missing_gpu(command.device, trainer.x.device, command.last_device)

    def _resume(self, command: messages.Configure) -> None:
        """Sets `_continued_run` to the earlier run that the checkpoint comes from, or to ''."""
        # The marks are computed first, from the model as its code has built it. A script reports
        # its own marks.
        self._marks = () if self._script else assembly.frozen_marks(self._job, self._trainer)
        self._continued_run = self._files.resume(command.earlier) if command.resume else ""
        has_loaded_trained_model = bool(self._model.trained)
        if not has_loaded_trained_model:
            return
        self._exchange.on_model_replaced()
        if self._marks and self._job.sends_trained_part:
            # The checkpoint has replaced the frozen weights. If they were only rounded when this
            # peer joined, the first marks stay. If they differ by more, the model's code now loads
            # other weights, and the marks must describe those of the checkpoint.
            restored_marks = assembly.frozen_marks(self._job, self._trainer)
            if not frozen.are_near(self._marks, restored_marks):
                self._marks = restored_marks

    def _new_exchange(self, command: messages.Configure, attacker: Attacker | None) -> Exchange:
        job = self._job
        algorithm = self._algorithm
        pool = self._pool
        if job.privacy.secure_aggregation:
            return SumExchange(job, algorithm, folder=Path(command.checkpoint_dir), pool=pool)
        return GossipExchange(
            algorithm, part=command.part, pool=pool, attacker=attacker, scratch=self._scratch
        )

    @property
    def _gossip(self) -> GossipExchange | None:
        """The exchange, unless the job has secure aggregation."""
        return self._exchange if isinstance(self._exchange, GossipExchange) else None

    @property
    def _copies(self) -> TopKCopies | None:
        """The public copies, in a job with top-k compression."""
        way = self._gossip and self._gossip.gossip
        return way if isinstance(way, TopKCopies) else None

    def serving(self, command: messages.Message) -> AbstractContextManager[None]:
        """Return the context in which a command must run. Raises LearnerError.

        With secure aggregation, the command then sees the joint model, without this peer's update.
        """
        if isinstance(command, messages.CheckFile):  # it comes often, and uses no model
            return nullcontext()
        if self._awaits_weights and isinstance(command, NEED_WEIGHTS):
            raise LearnerError("job", "this peer has not got the run's model yet")
        self._background.before(command, self._layout)
        if not isinstance(command, (*READS, messages.Rest)):
            self._model.saved_in = None
        return self._exchange.serving(command)

    @property
    def _awaits_weights(self) -> bool:
        return self._script is not None and self._script.model.awaits_weights

    def _model_changes(self) -> Changes:
        """Say when the model may change after the current command."""
        script = self._script
        if script is not None and script.legs.is_streamed:
            return Changes.BY_FRAGMENT
        is_in_turn = self._pauses.is_paused or (script is not None and script.dialog.is_working)
        # With secure aggregation, `serving` changes the model again when this command ends.
        return Changes.ANY_TIME if is_in_turn or self._gossip is None else Changes.BY_COMMAND

    @property
    def round(self) -> int:
        """How many rounds of the current run are complete."""
        return self._model.round

    @property
    def trains_script(self) -> bool:
        return self._job.trains_script

    @property
    def _layout(self) -> Layout:
        return self._model.layout

    def configured(self) -> Answer:
        """Build the reply to Configure, with the model's description as its payload."""
        marks = self._script.model.frozen_hashes if self._script else self._marks
        # The marks of a script's small tensors would give their values away, and stay here.
        small_marks = self._script.model.small_frozen_hashes if self._script else None
        public_marks = tuple(mark for mark in marks if mark not in (small_marks or ()))
        reply = messages.Configured(
            layout=assembly.compatibility_digest(self._layout, self._data, self._trainer.x[0]),
            layout_text=assembly.describe(self._layout, self._data, self._trainer.x[0]),
            dimension=self._layout.dimension,
            values=self._algorithm.message_values,
            fragment_values=self._algorithm.fragments.values,
            message_bytes=self._exchange.message_bytes,
            buffer_values=self._algorithm.fragments.exact,
            exchanged=(*self._algorithm.exchanged, *self._algorithm.scalars),
            keeps_sum=self._algorithm.traits.keeps_sum,
            revision=revision_of(self._job.algorithm.name),
            round=self.round,
            samples=self._trainer.samples[0],
            test_samples=len(self._data.y_test),
            trained=self._model.trained,
            offset_round=self._trainer.offset_round,
            continues=self._continued_run,
            device="" if self._script is not None else str(self._trainer.x.device),
            device_warning=self._device_warning,
            facts=tensors.digest(self._facts),
            notes=self._run_data.notes,
            merge_bytes=self._merging.message_bytes,
            start=self._copies.start_digest if self._copies else "",
            depends_on_preparation=self._data.depends_on_preparation,
            has_converted_colours=self._data.has_converted_colours,
            fingerprint=self._data.fingerprint,
            test_groups=self._data.held_out_groups,
            data_since=self._run_data.since,
            data_changed=self._run_data.changed,
            frozen="" if small_marks else frozen.digest(marks),
            large_frozen="" if small_marks is None else frozen.digest(public_marks),
            meaning=tensors.meaning(self._facts, marks) if self._script else "",
            resumed_span=self._script.resumed_span if self._script else 1,
            training=self._gossip.training if self._gossip else 0,
            needs=self._needs.text,
            lacks_room=self._needs.is_warning,
            awaits_weights=self._awaits_weights,
        )
        return reply, self._description(public_marks)

    def _description(self, marks: tuple[str, ...]) -> memoryview:
        """Encode the tensors' shapes and the facts as JSON. If two peers' hashes differ, they
        compare these descriptions to tell their owners why (`learner.protocol.tensors`).
        """
        described_facts = {"classes": self._data.class_names, **self._facts}
        # Add the versions of the preparation, and of the rule that chooses the frozen layers. A
        # peer whose stored run has an earlier version can then name the mismatch.
        if self._data.depends_on_preparation:
            described_facts["data.preparation"] = (f"version {self._data.preparation}",)
        finds_head_as_old_releases = self._job.model.freezes_as_released
        if self._job.depends_on_freezing and not (self._script or finds_head_as_old_releases):
            described_facts["model.freezing"] = ("version 2 (gossipd 0.2)",)
        described_facts[frozen.HASHES_PROPERTY] = marks
        return memoryview(tensors.encode(self._layout.shapes, described_facts))

    @property
    def _facts(self) -> dict[str, tuple[str, ...]]:
        """Named lists of strings that the job does not fix, but on which peers must agree: the
        model's inputs, and properties of a script's model, such as the names of its labels.
        """
        properties = self._script.model.properties if self._script else {}
        return {"inputs": self._data.inputs, **properties}

    def run_local(self, command: messages.RunLocal, payload: Received) -> Answer:
        """Take the local steps of a round, and return the message for the neighbours."""
        self._pauses.begin_work()
        self._run_data.write()  # store which records are held out, before any training
        # Drop what is left of earlier commands, including a round that was begun but not mixed.
        self._joining.drop_unused_copy()
        self._exchange.forget()
        if self._gossip is not None and not command.rests:
            self._gossip.keep_weights()
        clock = self._algorithm.clock if self._script is None else self._script.dialog.clock
        if clock is not None:
            clock.effective = command.effective_steps
        message = take_steps(command, self._algorithm, self._exchange)
        progress, loss = self._take_progress()
        sent = self._exchange.hand_over(message, command, progress.steps)
        seconds = self._pauses.worked_s + self._ahead_s
        self._ahead_s = 0.0
        reply = messages.LocalDone(
            command.round,
            loss,
            progress.steps,
            seconds,
            progress.figures,
            progress.ended,
            samples=self._trainer.samples[0] if self._job.trains_script else 0,
            outlier=self._guard.take_warning(command.round) if self._guard else NO_MESSAGE,
            can_evaluate=self._script is None or self._script.attached.hello.evaluates,
            steps_s=progress.steps_s,
            step_s=progress.step_s,
            follows_plan=self._script is not None and self._script.attached.hello.follows_plans,
            reference_digest=self._reference_digest,
            copy_names=self._copy_names,
            damping=float(damping_of(self._algorithm)),
            step_factor=float(step_factor_of(self._algorithm)),
            can_stream=self._script is not None and self._script.attached.can_stream,
            max_partners=None if self._script is None else self._script.attached.max_partners,
            has_fragment=self._script is not None and self._script.has_fragment,
            has_batch_norm=self._trainer.has_batch_norm,
            offset_round=self._trainer.offset_round,
        )
        if clock is not None:
            reply = dataclasses.replace(reply, effective_steps=clock.counted, scale=clock.scale)
            # With the built-in trainer, a resumed round also counts its steps before the restart.
            if isinstance(clock, RoundClock):
                reply = dataclasses.replace(reply, steps=self._trainer.steps_done)
        return reply, sent

    def load_kernels(self, command: messages.LoadKernels, payload: Received) -> Answer:
        """Load the compiled code for compressed messages. Raises LearnerError (library)."""
        loading.load()
        return messages.KernelsLoaded(), NO_PAYLOAD

    def encode(self, command: messages.Encode, payload: Received) -> Answer:
        """Encode the round's message as the command asks, in a job that can have a plan."""
        self._pauses.begin_work()
        form, message = self._planned_exchange.encode(command)
        return messages.Encoded(form, self._pauses.worked_s), message

    def exchange_slices(self, command: SliceCommand, payload: Received) -> Answer:
        """Answer a command of a sliced exchange."""
        return self._planned_exchange.sliced.answer(command, payload)

    @property
    def _planned_exchange(self) -> GossipExchange:
        if self._gossip is None:
            raise LearnerError("job", "this command needs a job that can have a plan")
        return self._gossip

    @property
    def _reference_digest(self) -> str:
        """With a plan, the digest of the next reference if all peers share one; else ''."""
        return "" if self._gossip is None else self._gossip.joint.digest

    @property
    def _copy_names(self) -> dict[str, str]:
        """With a plan, a checksum of each kept copy of a peer's weights, by sender."""
        return {} if self._gossip is None else self._gossip.neighbours.names

    def run_ahead(self, command: messages.RunAhead, payload: Received) -> Answer:
        """Take the first steps of the next round while this round's messages travel."""
        trainer = self._trainer
        self._pauses.begin_work()
        trainer.between_steps = self._between_steps_ahead
        try:
            with self._model.undone_on_error(mixes=False):
                algorithms.round_of(self._algorithm).overlap()
        finally:
            trainer.between_steps = self._between_steps
        self._ahead_s = self._pauses.worked_s
        return messages.RanAhead(), NO_PAYLOAD

    def mix(self, command: messages.Mix, payload: Received) -> Answer:
        """Average the received messages with this peer's message, and update the model."""
        self._pauses.begin_work()
        completed = self._exchange.apply(command, payload)
        is_all_rejected = bool(command.others) and len(completed.rejected) == len(command.others)
        self._mark_joint(not (command.is_alone or is_all_rejected))
        self._influence.keep(command.judged, completed.judged)  # for a following `judge`
        if self._script is not None and isinstance(self._algorithm, Scaffold):
            self._script.note_incomplete_rounds(self._algorithm.incomplete_rounds)
        # Any round may be the last, after which the algorithm's `finish` hook must run.
        self._model.awaits_finish = isinstance(self._algorithm, Finishes)
        is_within_turn = command.entry is not None and command.round == self._model.round
        if command.counts:
            self._model.round = command.round
        else:
            self._trainer.repeat()
        _, loss = self._take_progress()
        change = None if is_within_turn else self._model.relative_change()
        reference_digest = self._reference_digest
        seconds = self._pauses.worked_s
        reply = messages.Mixed(
            command.round,
            loss,
            change,
            seconds,
            completed.distance,
            completed.weights,
            completed.rejected,
            reference_digest,
            self._copy_names,
        )
        return reply, completed.payload

    def exchange(self, command: SumCommand, payload: Received) -> Answer:
        """Answer a command of secure aggregation."""
        self._model.is_resting = False  # it may change the state
        return self._exchange.answer(command, payload, self.round)

    def meet(self, command: messages.Meet, payload: Received) -> Answer:
        """Apply an exchange with one neighbour that took several rounds."""
        if is_applied := self._exchange.apply_late(command, payload):
            self._mark_joint(is_joint=True)
        return messages.Met(rejected=not is_applied), NO_PAYLOAD

    def finish(self, command: messages.Finish, payload: Received) -> Answer:
        """Call the algorithm's `finish` hook, if it has one and a round was mixed since the last
        call.
        """
        was_called = self._model.awaits_finish
        if was_called:
            # Allow no other command during the hook, so that no checkpoint holds half of its work.
            self._trainer.between_steps = lambda: None
            try:
                finish(self._algorithm, self.round)
            finally:
                self._trainer.between_steps = self._between_steps
            self._model.awaits_finish = False
        return messages.Finished(was_called), NO_PAYLOAD

    def offer_merge(self, command: messages.OfferMerge, payload: Received) -> Answer:
        """Return this peer's message for one step of the merge."""
        return self._merging.offer(command)

    def merge(self, command: messages.Merge, payload: Received) -> Answer:
        """Complete a step of the merge: average the model with the models in `payload`."""
        was_joint = self._script is not None and self._script.attached.is_joint
        merged = self._merging.merge(command, payload)
        self._mark_joint(was_joint or len(merged.rejected) < len(command.senders))
        return merged, NO_PAYLOAD

    def rest(self, command: messages.Rest, payload: Received) -> Answer:
        """Free the training state, if a checkpoint has it, and the rounds' buffers."""
        if not self._files.is_state_saved():
            return messages.Rested(), NO_PAYLOAD
        self._model.is_resting = True
        # With secure aggregation, a member that has missed the end may still fetch that state.
        if self._gossip is not None:
            self._algorithm.forget()  # first, so that the streaming's end copies nothing
            self._gossip.forget()
            self._gossip.sliced.forget()
            self._gossip.joint.drop()
            self._gossip.neighbours.clear()
            if self._script is not None:
                self._script.model.memory.release_turns()
        if self._pool is not None:
            self._pool.drop_unused()
        release_heap()
        return messages.Rested(), NO_PAYLOAD

    def bootstrap(self, command: messages.Bootstrap, payload: Received) -> Answer:
        """Start from the average of other peers' models, as a peer does that joins or is behind."""
        bootstrapped = self._joining.bootstrap(command, payload)
        if self._gossip is not None and command.is_last:
            self._gossip.training = command.training
        self._mark_joint(is_joint=True)
        return bootstrapped, NO_PAYLOAD

    def _mark_joint(self, is_joint: bool) -> None:
        """Note whether the model is a joint model, which a script can ask (`Peer.is_joint`).

        Every write to a script's model clears this flag, so each command that writes sets it again.
        """
        if self._script is not None:
            self._script.mark_joint(is_joint)

    def snapshot(self, command: messages.Snapshot, payload: Received) -> Answer:
        """Return the current model, for example for a peer that joins."""
        self._run_data.write()  # other processes evaluate this model on the same split
        weights = None if self._gossip is None else self._gossip.weights_before_turn
        return self._joining.snapshot(command, weights)

    def evaluate(self, command: messages.Evaluate, payload: Received) -> Answer:
        """Evaluate the current model on the held-out data."""
        started = time.perf_counter()
        model = self._model
        # A brief evaluation needs only the accuracy and the loss. A script always gets the full
        # evaluation, because its accuracy may be computed from its scores.
        if command.is_brief and self._script is None:
            evaluation = next(iter(self._trainer.evaluate(self._data)), None)
        else:
            evaluation = model.evaluate_if_changed() if command.if_changed else model.evaluate()
        seconds = time.perf_counter() - started
        if self._script is not None and self._script.legs.is_streamed:
            seconds = min(seconds, self._script.scores.evaluation_s)
        samples = len(self._data.y_test)
        if evaluation is None:  # reply without an accuracy and a loss
            return messages.Evaluated(self.round, None, None, samples, seconds), NO_PAYLOAD
        reply = messages.Evaluated(
            self.round,
            *accuracy_and_loss(evaluation),
            evaluation.samples,
            seconds,
            evaluation.figures,
            evaluation.scores,
            last=model.figures(evaluation),
            not_chosen=why_not_chosen(evaluation, self._job.training.best_by),
            counted=evaluation.counted,
        )
        return reply, NO_PAYLOAD

    def trained_model(self) -> tuple[Job, Dataset, torch.nn.Module]:
        """Return the job, this peer's data and the current model, which a study evaluates."""
        self._background.wait()  # `serving` does not see a study's commands
        return self._job, self._data, self._trainer.module()

    def records(self) -> Records | None:
        """Return the digests of this peer's records."""
        return self._data.records

    def judge(self, command: messages.Judge, payload: Received) -> Answer:
        """Test whether the neighbour named by the last Mix helps or harms this peer's model."""
        was_joint = self._script is not None and self._script.attached.is_joint
        judged = self._influence.judge(self._model.evaluation)
        self._mark_joint(was_joint)  # the test has written to the model, and has put it back
        return judged, NO_PAYLOAD

    def schedule_noise(self, command: messages.ScheduleNoise, payload: Received) -> Answer:
        """Choose the noise multiplier for differential privacy."""
        return choose_noise(self._trainer, self._job, command), NO_PAYLOAD

    def count_privacy(self, command: messages.CountPrivacy, payload: Received) -> Answer:
        """Compute the privacy budget ε that the listed steps have spent."""
        steps = [budget.Steps(*entry) for entry in command.steps]
        return messages.PrivacyCounted(budget.epsilon(steps, self._job.privacy.delta)), NO_PAYLOAD

    def attack(self, command: messages.Attack, payload: Received) -> Answer:
        """Attack this peer's own model, to measure what it reveals about the training data."""
        if self._leaks is None:
            self._leaks = Leaks(self._job, self._data, self._part)
        guesses = self._leaks.measure(self._trainer.module(), is_mixed=command.is_mixed)
        figures = {} if guesses is None else dataclasses.asdict(guesses)
        return messages.Attacked(**figures), NO_PAYLOAD

    def export(self, command: messages.Export, payload: Received) -> Answer:
        if not command.path:
            data = self._files.export_to_memory(command.chosen_on)
            return messages.Exported("", len(data)), memoryview(data)
        return self._files.export(command), NO_PAYLOAD

    def candidate(self, command: candidates.CandidateCommand, payload: Received) -> Answer:
        """Keep, score or export a candidate for the owners' best model."""
        reply = candidates.answer(command, self._model, self._files.folder, self._background)
        return reply, NO_PAYLOAD

    def hash_model(self, command: messages.HashModel, payload: Received) -> Answer:
        """Hash the whole model, and separately the part that the peers share."""
        sha256 = checkpoint.sha256(self._trainer.module())
        ranges = tuple((part.start, part.stop) for part in self._merging.shared_ranges)
        return messages.ModelHashed(sha256, self._merging.shared_sha256(), ranges), NO_PAYLOAD

    def import_model(self, command: messages.Import, payload: Received) -> Answer:
        return self._files.import_model(command.path), NO_PAYLOAD

    def save(self, command: messages.SaveCheckpoint, payload: Received) -> Answer:
        """Write a checkpoint. First store the data's split, also if that has failed before."""
        self._run_data.write(again=True)
        saved = self._files.save(evaluates=command.evaluates, in_background=command.in_background)
        return saved, NO_PAYLOAD

    def check_file(self, command: messages.CheckFile, payload: Received) -> Answer:
        """Say how a file stands that is written in the background."""
        return self._background.check(command.number), NO_PAYLOAD

    def await_script(self, command: messages.AwaitScript, payload: Received) -> Answer:
        """If the script trains more layers than the previous script, save a checkpoint, and raise
        LearnerError (anew), after which the daemon starts a new learner.
        """
        if self._script is not None:
            self._script.wait_for_script(self._pauses.wait_for_script)
            if self._script.layout != self._layout:
                self._model.layout = self._script.layout
                self._algorithm.forget()
                self._exchange.on_model_replaced()
                self._files.save()
                raise LearnerError("anew", "the script trains more layers than before")
        return messages.ScriptAttached(self._trainer.samples[0]), NO_PAYLOAD

    def tell_script(self, command: messages.TellScript, payload: Received) -> Answer:
        """Send the script a message such as `pause`. If `word` is '', describe the script."""
        if self._script is None:
            return messages.ScriptTold(), NO_PAYLOAD
        if not command.word:
            return self._script.attached.describe(), NO_PAYLOAD
        self._script.tell(command.word, command.reason)
        return messages.ScriptTold(), NO_PAYLOAD

    @property
    def idle_sources(self) -> dict[Any, Callable[[], None]]:
        """Sockets to watch between commands, each with what to call when it is readable."""
        if self._script is None:
            return {}
        return {self._script.attached.server.listener: self._script.attached.accept}

    def close(self) -> None:
        """Complete the pending files, delete the model's copy for joining peers, and end the
        connection to a script."""
        self._background.wait()
        self._joining.drop_copy()
        if self._script is not None:
            self._script.close()

    def _script_trainer(self, command: messages.Configure) -> ScriptTrainer:
        return ScriptTrainer(
            self._job,
            part=command.part,
            path=Path(command.script_socket),
            run=Path(command.checkpoint_dir),
            known=stored_layout(Path(command.checkpoint_dir)) if command.resume else None,
            wait=self._pauses.wait_for_script,
            earlier=command.earlier if command.resume else (),
            has_private_steps=command.has_private_steps,
        )

    def _take_progress(self) -> tuple[Progress, float | None]:
        """The progress since the last call, and its training loss."""
        progress = self._algorithm.take_progress()
        return progress, None if progress.losses is None else float(progress.losses[0])

    def _between_steps(self) -> None:
        """If a pause is due, report the progress, and let other commands run."""
        trainer = self._trainer
        clock = self._algorithm.clock
        steps = trainer.round_steps if clock is None else clock.expected_steps
        self._pauses.pause_if_due(self.round + 1, trainer.steps_done, steps)

    def _between_steps_ahead(self) -> None:
        """Like `_between_steps`, for the steps of `run_ahead`. They belong to the round after the
        current one, but the trainer counts them on from the end of the current round.
        """
        steps = self._trainer.round_steps
        self._pauses.pause_if_due(self.round + 2, self._trainer.steps_done - steps, steps)


def _attacker(job: Job, command: messages.Configure) -> Attacker | None:
    """Return the attacker that this peer is configured to be for tests; None for an honest peer."""
    if not command.lie:
        return None
    if job.privacy.secure_aggregation:
        refusal = "a peer cannot lie with privacy.secure_aggregation"
    elif (job.gossip.wire, job.gossip.fragments) != ("fp32", 1):
        refusal = "a peer cannot lie with gossip.wire or gossip.fragments"
    else:
        refusal = why_cannot_act(command.lie, trains_script=job.trains_script)
    if refusal:
        raise LearnerError("job", Message(refusal, "leave lie.attack out"))
    return Attacker(command.lie, command.accomplices, number=command.part)


def _job(command: messages.Configure) -> Job:
    try:
        return job_from_json(command.job, source="job", limit=MAX_WHOLE_JOB_BYTES)
    except SchemaError as error:
        raise LearnerError("job", str(error)) from error
