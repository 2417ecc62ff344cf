"""One job on one peer: its data, model and algorithm, and a method for each command.

Rules kept here:
- a command either succeeds completely or leaves the state unchanged;
- long work pauses between two batches every PAUSE_EVERY_S seconds, so that another command never
  waits for a whole round.
"""

from __future__ import annotations

import dataclasses
import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.private import Secret
from learner import algorithms
from learner.aggregation.guard import guard
from learner.aggregation.mean import exact_sum
from learner.aggregation.rules import average_of
from learner.attacks.live_attacker import Attacker, training_data
from learner.data import dataset as data
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.exchange.influence import Influence
from learner.exchange.merging import Merging
from learner.exchange.peer import Exchange
from learner.exchange.wire_format import inbox_view
from learner.job.data_sources import check_source
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.job.tables.columns import Own
from learner.model import checkpoint, fragments, model_file
from learner.model.disk_copy import DiskCopy
from learner.model.origin import origin
from learner.protocol import messages, tensors
from learner.protocol.channel import Received
from learner.protocol.checkpoint_facts import Facts
from learner.schema import SchemaError
from learner.script.shared_model import stored_layout
from learner.script.trainer import ScriptTrainer
from learner.training import assembly
from learner.training.device import missing_gpu
from learner.training.evaluation import Evaluation
from learner.training.leaks import Leaks
from learner.training.local_training import LocalTraining, Progress
from learner.training.private_plan import choose_noise

logger = logging.getLogger("learner")

Answer = tuple[messages.Reply, memoryview]
Pause = Callable[[messages.Working], None]
NO_PAYLOAD = memoryview(b"")
# The longest that another command waits, if one batch is not longer. Shorter intervals cost more
# than they gain: each pause is an exchange with the daemon of just under a millisecond.
PAUSE_EVERY_S = 0.2
NOT_PRIVATE = (
    "a job without privacy has trained this model, and this private job would send it. If it has"
    " seen public data only, import a file with its weights alone (docs/privacy.md)"
)


class Session:
    """A configured job: data, model and algorithm, at `round` completed rounds."""

    def __init__(self, command: messages.Configure, pause: Pause) -> None:
        """Load data and model, and the newest checkpoint if `command.resume`. `pause` is called
        between two batches of long work. Raises LearnerError."""
        if command.threads > 0:
            torch.set_num_threads(command.threads)
        self._job = _job(command)
        self._data = _data(self._job, command)
        if command.lie:
            self._data = training_data(self._data, command.lie)
        self._pause = pause
        self._script = self._script_trainer(command) if self._job.trains_script else None
        self._trainer: LocalTraining
        if self._script is not None:
            self._trainer = self._script
        else:
            self._trainer = assembly.one_peer(
                self._job, self._data, command.part, command.device, Secret()
            )
        self._device_warning = ""
        if self._script is None:
            used = self._trainer.x.device
            self._device_warning = missing_gpu(command.device, used, command.last_device)
        self._layout = self._trainer.layout
        self._algorithm = algorithms.build(self._trainer, self._job)
        self._exchange = Exchange(self._job, self._algorithm, part=command.part)
        gossip = self._job.gossip
        is_plain = (gossip.wire, gossip.fragments) == ("fp32", 1)
        if command.lie and not is_plain:
            reason = "a peer cannot lie with gossip.wire or gossip.fragments"
            raise LearnerError("job", f"{reason}; leave lie.attack out")
        if command.lie:
            attacker = Attacker(command.lie, command.accomplices, number=command.part)
            self._exchange.attacker = attacker
        self._merging = Merging(
            self._job, self._trainer, part=command.part, attacker=self._exchange.attacker
        )
        self._influence = Influence(self._job, self._algorithm, self._data)
        self._checkpoints = Path(command.checkpoint_dir)
        self.round = 0
        self._earlier = 0  # rounds that the model was trained in earlier runs
        self._posted_job = command.posted or command.job
        self._continues = ""
        self._before: Tensor | None = None  # the model after the previous round
        self._seen: tuple[float, Evaluation | None] = (math.nan, None)  # and of which model
        self._copy: DiskCopy | None = None  # for joining peers that fetch fragments
        self._leaks: Leaks | None = None
        self._part = command.part
        self._last_pause = 0.0
        self._paused_s = 0.0  # during the current command
        self._trainer.between_steps = self._between_steps
        if command.resume:
            self._resume(command.earlier)
        if self._trained:
            self._exchange.on_model_replaced()

    def configured(self) -> Answer:
        reply = messages.Configured(
            layout=assembly.compatibility_digest(self._layout, self._data, self._trainer.x[0]),
            layout_text=assembly.describe(self._layout, self._data, self._trainer.x[0]),
            dimension=self._layout.dimension,
            values=self._algorithm.message_values,
            fragment_values=self._algorithm.fragments.values,
            message_bytes=self._exchange.message_bytes,
            exchanged=(*self._algorithm.exchanged, *self._algorithm.scalars),
            keeps_sum=self._algorithm.traits.keeps_sum,
            round=self.round,
            samples=self._trainer.samples[0],
            test_samples=len(self._data.y_test),
            trained=self._trained,
            continues=self._continues,
            device="" if self._script is not None else str(self._trainer.x.device),
            device_warning=self._device_warning,
            facts=tensors.digest(self._facts),
            notes=self._data.notes,
            merge_bytes=self._merging.message_bytes,
            start="" if self._exchange.copies is None else self._exchange.copies.start_digest,
            depends_on_preparation=self._data.depends_on_preparation,
        )
        facts = {"classes": self._data.class_names, **self._facts}
        if self._data.depends_on_preparation:  # earlier releases show it as the difference
            facts["data.preparation"] = (f"version {self._data.preparation}",)
        return reply, memoryview(tensors.encode(self._layout.shapes, facts))

    @property
    def _facts(self) -> dict[str, tuple[str, ...]]:
        """What must be equal at all peers, and is not in the job."""
        return {"inputs": self._data.inputs, **(self._script.facts if self._script else {})}

    def run_local(self, command: messages.RunLocal, payload: Received) -> Answer:
        started = self._begin_work()
        if self._copy is not None and not self._copy.is_used:
            self._drop_copy()
        self._exchange.forget()
        with self._undone_on_error(mixes=False):
            if command.restart:
                self._algorithm.restart()
            self._trainer.begin(command.round, rests=command.rests)
            message = self._algorithm.message(command.round)
            self._trainer.check()
        sent = NO_PAYLOAD
        if self._exchange.is_async:
            self._exchange.keep(message, command.round, command.lie_to)
        else:
            sent = self._exchange.send(message, command.round, command.lie_to)
        progress, loss = self._take_progress()
        seconds = self._seconds_worked(started)
        reply = messages.LocalDone(
            command.round, loss, progress.steps, seconds, progress.figures, progress.ended
        )
        return reply, sent

    def mix(self, command: messages.Mix, payload: Received) -> Answer:
        started = self._begin_work()
        with self._undone_on_error(mixes=True):
            outcome = self._exchange.mix(command, payload)
            mixture = outcome.mixture
            sent = self._exchange.send_mixed(mixture) if self._exchange.is_async else NO_PAYLOAD
            self._algorithm.receive(mixture.vector)
            self._trainer.check()
        self._exchange.forget()
        self._influence.keep(command.judged, outcome.judged)
        if command.counts:
            self.round = command.round
        else:
            self._trainer.repeat()
        _, loss = self._take_progress()
        reply = messages.Mixed(
            command.round, loss, self._relative_change(), self._seconds_worked(started),
            outcome.distance, mixture.weights, mixture.rejected,
        )  # fmt: skip
        return reply, sent

    def meet(self, command: messages.Meet, payload: Received) -> Answer:
        if (pair := self._exchange.pair(command, payload)) is None:
            return messages.Met(rejected=True), NO_PAYLOAD
        with self._undone_on_error(mixes=True):
            self._algorithm.meet(*pair)
            self._trainer.check()
        return messages.Met(rejected=False), NO_PAYLOAD

    def offer_merge(self, command: messages.OfferMerge, payload: Received) -> Answer:
        sketch, message = self._merging.offer(command)
        return messages.MergeOffered(sketch), message

    def merge(self, command: messages.Merge, payload: Received) -> Answer:
        return self._merging.merge(command, payload), NO_PAYLOAD

    def bootstrap(self, command: messages.Bootstrap, payload: Received) -> Answer:
        count, ranges = len(command.weights), self._ranges(command.fragment)
        vectors = inbox_view(payload, count, sum(part.stop - part.start for part in ranges))
        good = guard(vectors, _normalised(command.weights))
        if not good.passed:
            raise LearnerError("layout", f"all {count} models hold NaN or infinity")
        if good.rejected:
            logger.warning("%d of %d models hold NaN or infinity", len(good.rejected), count)
        average = average_of(
            good.received, good.weights, self._job.robust, caught=len(good.rejected)
        )
        seen = self._start_from(average, ranges, is_complete=command.is_last)
        if command.is_last:
            self.round, self._earlier = command.round, command.earlier
        return messages.Bootstrapped(command.round, *_accuracy_and_loss(seen)), NO_PAYLOAD

    def snapshot(self, command: messages.Snapshot, payload: Received) -> Answer:
        if command.sent:
            if (copies := self._exchange.copies) is None:
                raise LearnerError("job", "neighbours hold no copies in this job")
            round, copy = copies.own()
            return messages.SnapshotTaken(round), _bytes(copy)
        if not command.fragment:
            return messages.SnapshotTaken(self.round), _bytes(self._trainer.x[0].clone())
        if self._algorithm.fragments.count == 1:  # all but the layers that stay at home
            shared = fragments.take(self._trainer.x, self._ranges(1))
            return messages.SnapshotTaken(self.round), _bytes(shared[0])
        if self._copy is None or (command.fragment == 1 and not self._copy.is_used):
            self._drop_copy()
            self._copy = DiskCopy(self._checkpoints, self._trainer.x, self.round)
        part = self._copy.take(self._ranges(command.fragment))
        return messages.SnapshotTaken(self._copy.round), _bytes(part)

    def evaluate(self, command: messages.Evaluate, payload: Received) -> Answer:
        started, seen = time.perf_counter(), self._evaluate()
        seconds, samples = time.perf_counter() - started, len(self._data.y_test)
        reply = messages.Evaluated(
            self.round, *_accuracy_and_loss(seen), samples, seconds, seen.figures if seen else {}
        )
        return reply, NO_PAYLOAD

    def judge(self, command: messages.Judge, payload: Received) -> Answer:
        return self._influence.judge(), NO_PAYLOAD

    def plan_privacy(self, command: messages.PlanPrivacy, payload: Received) -> Answer:
        return choose_noise(self._trainer, self._job, command), NO_PAYLOAD

    def attack(self, command: messages.Attack, payload: Received) -> Answer:
        if self._leaks is None:
            self._leaks = Leaks(self._job, self._data, self._part)
        found = self._leaks.measure(self._trainer.module(), is_mixed=command.is_mixed)
        figures = {} if found is None else dataclasses.asdict(found)
        return messages.Attacked(**figures), NO_PAYLOAD

    def export(self, command: messages.Export, payload: Received) -> Answer:
        if self._script is None and self._last_figures is None:
            self._evaluate()
        size = checkpoint.export(Path(command.path), self._trainer.module(), self._said)
        return messages.Exported(command.path, size), NO_PAYLOAD

    def import_model(self, command: messages.Import, payload: Received) -> Answer:
        if self._job.privacy.active and model_file.is_without_privacy(Path(command.path)):
            raise LearnerError("job", NOT_PRIVATE)
        model = self._trainer.module()
        found = model_file.read(Path(command.path), model, self._layout)
        fixed = slice(self._layout.trained - self._layout.fixed, self._layout.trained)
        if not torch.equal(found.vector[fixed], self._trainer.x[0, fixed].cpu()):
            raise LearnerError(
                "layout", f"the frozen weights in {command.path} are not those of the network, so"
                " its trained weights do not fit; import a checkpoint of this job (exported models"
                " have the adapters in their weights)",
            )  # fmt: skip
        with self._undone_on_error(mixes=False):
            self._layout.put_kept(model, found.kept)
            seen = self._start_from(found.vector)
        trained = max(self._trained, found.trained)
        self._earlier = trained - self.round
        return messages.Imported(
            command.path, self.round, trained, *_accuracy_and_loss(seen)
        ), NO_PAYLOAD

    def save(self, command: messages.SaveCheckpoint, payload: Received) -> Answer:
        """Works in the middle of a round too: a resumed learner does not repeat its batches."""
        started = time.perf_counter()
        path = checkpoint.save(
            self._checkpoints,
            checkpoint.Checkpoint(
                Facts(self.round, self._posted_job, self._layout.digest, self._trained),
                self._algorithm.state(copy=False),
                {key: value for key, value in self._said.items() if key != "columns"},
            ),
        )
        seconds = time.perf_counter() - started
        return messages.CheckpointSaved(str(path), self.round, seconds), NO_PAYLOAD

    def await_script(self, command: messages.AwaitScript, payload: Received) -> Answer:
        if self._script is not None:
            self._script.wait_for_script(self._wait_for_script)
            if self._script.layout != self._layout:
                self._layout = self._script.layout
                self._algorithm.forget()
                self.save(messages.SaveCheckpoint(), NO_PAYLOAD)
                raise LearnerError("anew", "the script trains more layers than before")
        return messages.ScriptAttached(self._trainer.samples[0]), NO_PAYLOAD

    def tell_script(self, command: messages.TellScript, payload: Received) -> Answer:
        if self._script is not None:
            self._script.tell(command.word, command.reason)
        return messages.ScriptTold(), NO_PAYLOAD

    @property
    def idle_sources(self) -> dict[Any, Callable[[], None]]:
        """What to call between commands, by the socket that is then readable."""
        return {} if self._script is None else self._script.idle_sources

    def close(self) -> None:
        """End the connection to a training script."""
        self._drop_copy()
        if self._script is not None:
            self._script.close()

    def _drop_copy(self) -> None:
        if self._copy is not None:
            self._copy.close()
        self._copy = None

    def _script_trainer(self, command: messages.Configure) -> ScriptTrainer:
        return ScriptTrainer(
            self._job,
            part=command.part,
            path=Path(command.script_socket),
            known=stored_layout(Path(command.checkpoint_dir)) if command.resume else None,
            wait=self._wait_for_script,
        )

    def _wait_for_script(self, reason: str) -> None:
        self._pause(messages.Working(0, 0, 0, reason))

    def _ranges(self, fragment: int) -> fragments.Ranges:
        """The values of a fragment (from 1), or of the whole model (0)."""
        of = self._algorithm.fragments
        return of.ranges(fragment) if fragment else (slice(0, self._layout.dimension),)

    @property
    def _unfrozen(self) -> fragments.Ranges:
        """The model without the frozen weights that no peer sends."""
        trained, fixed = self._layout.trained, self._layout.fixed
        return slice(0, trained - fixed), slice(trained, self._layout.dimension)

    def _start_from(
        self, vector: Tensor, ranges: fragments.Ranges | None = None, *, is_complete: bool = True
    ) -> Evaluation | None:
        """Replace the model, or `ranges` of it, by `vector`, float32 [d], and evaluate it once it
        `is_complete`. Momentum, trackers and the local work of the current round belong to the old
        model and are dropped."""
        ranges = ranges or self._ranges(0)
        before = fragments.take(self._trainer.x, ranges)
        try:
            self._trainer.put(vector[None], ranges)
            seen = self._evaluate() if is_complete else None
        except BaseException:
            self._trainer.put(before, ranges)
            raise
        self._algorithm.forget()
        self._exchange.on_model_replaced()
        self._before = None
        return seen

    @property
    def _trained(self) -> int:
        """In how many rounds the model was trained, earlier runs included."""
        return self._earlier + self.round

    def _resume(self, earlier: tuple[tuple[str, str, bool], ...]) -> None:
        """Continue from this run's newest checkpoint, else from an earlier run's."""
        found = self._newest(self._checkpoints)
        if found is None:
            self._continue_earlier_run(earlier)
            return
        if found.facts.layout != self._layout.digest:
            raise LearnerError(
                "checkpoint", f"the checkpoint in {self._checkpoints} is of another model than the"
                " job's code and data make now; put them back, or move the checkpoints away",
            )  # fmt: skip
        self._restore(found)

    def _newest(self, folder: Path) -> checkpoint.Checkpoint | None:
        """The newest intact checkpoint in `folder`; damaged ones are logged."""
        into = {"x": self._script.x} if self._script is not None else {}
        found, warnings = checkpoint.load_newest(folder, into)
        for warning in warnings:
            logger.warning("%s", warning)
        return found

    def _restore(self, found: checkpoint.Checkpoint) -> None:
        self._algorithm.restore(found.tensors)
        # An earlier run with the same settings may have had more rounds than this job.
        self.round = min(found.facts.round, self._job.training.rounds)
        self._earlier = found.facts.trained - self.round

    def _continue_earlier_run(self, earlier: tuple[tuple[str, str, bool], ...]) -> None:
        """Continue from the first earlier run whose model has this layout, if any."""
        for folder, layout, whole in earlier:
            if layout != self._layout.digest or (found := self._newest(Path(folder))) is None:
                continue
            if whole:
                self._restore(found)
            else:
                model = self._trainer.module()
                self._layout.put_kept(model, model_file.kept_in(found.tensors, model, self._layout))
                mine = fragments.take(found.tensors["x"], self._unfrozen)
                self._trainer.put(mine, self._unfrozen)
                self._earlier = found.facts.trained
            self._continues = Path(folder).name
            return

    def _evaluate(self) -> Evaluation | None:
        """None for a job without test samples (consensus on values)."""
        found = next(iter(self._trainer.evaluate(self._data)), None)
        self._seen = (self._mark, found)
        return found

    @property
    def _mark(self) -> float:
        """Another number for another model."""
        return exact_sum(self._trainer.x[0])

    @property
    def _last_figures(self) -> dict[str, float] | None:
        """This model's figures on the held-out records; None if it was not evaluated."""
        mark, seen = self._seen
        if seen is None or mark != self._mark:
            return None
        found = {"accuracy": seen.accuracy, "loss": seen.loss, **seen.figures}
        records = {"records": seen.samples} if seen.samples else {}
        return {name: value for name, value in found.items() if value is not None} | records

    @property
    def _said(self) -> dict[str, Any]:
        """What a file says of the model in it."""
        return meaning_of(self._job, self._data) | origin(
            self._job, run=self._checkpoints.name, round=self.round, trained=self._trained,
            figures=self._last_figures or {},
        )  # fmt: skip

    def _take_progress(self) -> tuple[Progress, float | None]:
        """The progress since the last call, and its training loss."""
        progress = self._algorithm.take_progress()
        return progress, None if progress.losses is None else float(progress.losses[0])

    def _relative_change(self) -> float | None:
        """The distance between the models after this and the previous round, relative to the norm
        of the previous one."""
        if not self._job.training.converged_change:
            return None
        # With fragments, a sample of the values, so that no round copies the whole model.
        sample = self._trainer.x[0, :: self._job.gossip.fragments]
        before, self._before = self._before, sample.clone()
        if before is None or not (norm := float(before.norm())):
            return None
        return float((self._before - before).norm()) / norm

    def _between_steps(self) -> None:
        """Pause for other commands if the last pause is PAUSE_EVERY_S ago."""
        began = time.perf_counter()
        if began - self._last_pause < PAUSE_EVERY_S:
            return
        trainer = self._trainer
        self._pause(messages.Working(self.round + 1, trainer.steps_done, trainer.round_steps))
        self._last_pause = time.perf_counter()
        self._paused_s += self._last_pause - began

    def _begin_work(self) -> float:
        self._last_pause, self._paused_s = time.perf_counter(), 0.0
        return self._last_pause

    def _seconds_worked(self, started: float) -> float:
        """Seconds since `started`, without the pauses."""
        return time.perf_counter() - started - self._paused_s

    @contextmanager
    def _undone_on_error(self, *, mixes: bool) -> Iterator[None]:
        """Restore the state after an error. `mixes`: only a mixing can have changed it."""
        undo = self._algorithm.savepoint(mixes=mixes)
        try:
            yield
        except BaseException:
            undo()
            raise


def meaning_of(job: Job, data: Dataset) -> dict[str, Any]:
    """What the inputs and outputs of a job's model mean, for an exported file. Those of a training
    script's model are known to the script alone."""
    found: dict[str, Any] = {"model": {"name": job.model.name, "options": job.model.options}}
    if job.data.source == "none":
        return found
    found |= {
        "target": job.data.target,
        "shape": data.input_shape, "outputs": data.classes, "classes": data.class_names,
        "have_pixels": data.have_pixels, "preparation": data.preparation,
    }  # fmt: skip
    if job.data.columns:
        return {**found, "columns": job.data.columns}
    if data.inputs:
        wanted = job.data.options.get("target", ())
        predicts = [wanted] if isinstance(wanted, str) else list(wanted)
        return {**found, "inputs": data.inputs, "predicts": predicts}
    if data.look is None:
        return found
    look = {"size": data.look.size, "white": data.look.white, "colours": data.look.colours}
    return {**found, "images": look, "normal": data.normal}


def _job(command: messages.Configure) -> Job:
    try:
        return job_from_json(command.job, source="job", limit=MAX_WHOLE_JOB_BYTES)
    except SchemaError as error:
        raise LearnerError("job", str(error)) from error


def _data(job: Job, command: messages.Configure) -> Dataset:
    if command.source and (wrong := check_source(command.source)):
        raise LearnerError("data", f"the configured data source: {wrong}")
    return data.load(job.data, command.source, command.data_dir, job.seed, Own(**command.own))


def _normalised(weights: tuple[float, ...]) -> list[float]:
    total = math.fsum(weights)
    if not weights or not math.isfinite(total) or min(weights) <= 0:
        raise LearnerError("job", f"bootstrap weights must be positive numbers, not {weights}")
    return [weight / total for weight in weights]


def _accuracy_and_loss(seen: Evaluation | None) -> tuple[float | None, float | None]:
    return (seen.accuracy, seen.loss) if seen else (None, None)


def _bytes(vectors: Tensor) -> memoryview:
    """The tensor's own memory, without copying it if it is on the CPU."""
    return vectors.cpu().contiguous().numpy().data.cast("B")
