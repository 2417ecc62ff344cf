"""Admits a script to this learner, and tracks which changes of the shared model it must load."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from gossipd.script.personal import files as personal_files
from gossipd.script.protocol import JsonChannel
from gossipd.script.transport.handshake import Hello, Welcome
from learner.aggregation.mean import finite_rows
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.metadata.final_weights import RECEIVED
from learner.model.fragments import Ranges
from learner.protocol.scripts import ScriptTold
from learner.script import candidates, folder, needs, personal
from learner.script.finished_runs import load_finished_run
from learner.script.greeting import check_hello, make_welcome, warnings_for
from learner.script.run_model import RunModel
from learner.script.server import NO_SCRIPT, ScriptServer
from learner.script.shared_model import layout_of

WEIGHTS_REPLACED = "this script's weights are replaced by the model that this peer has in the run"
NO_FOLDER = "this model cannot be exported as a folder: the daemon cannot store its files ({})"
NO_PERSONAL = "the personal tensors of the earlier run cannot be taken over: {}"
NOT_FINITE = (
    "the script's weights are not finite: training diverged; lower its learning rate or clip its"
    " gradients"
)

# Gets the reason for the owner, and the reason code of a refusal or ''.
OnWaiting = Callable[[str, str], None]


class AttachedScript:
    """The current script of a run, or the last one while none is attached."""

    def __init__(
        self,
        job: Job,
        model: RunModel,
        *,
        part: int,
        path: Path,
        run: Path,
        earlier: personal.EarlierRuns = (),
    ) -> None:
        """Listen at the socket `path`. `part` is the index of this peer's part of the data, and
        `run` is the folder of the checkpoints. Raises LearnerError (disk).
        """
        self.hello = Hello(parameters=[])
        """The script's description of itself; the defaults until the first one attaches."""
        self.samples = 1
        """The size of its training set."""
        self.has_ended = False
        """Whether it has said that it trains no further."""
        self.needs_whole_turn = False
        """Whether it has said that its next turn must not be streamed."""
        self.warnings: list[str] = []
        """Warnings for the script's owner. They are sent before the next turn."""
        self.changed_ranges: Ranges = ()
        """The ranges of the shared model that have changed since the last `send_with_model`."""
        self.is_joint = False  # whether the shared model is a joint model; the script is told
        self.is_streamed = False
        """Whether the script has weights of its own, which `changed_ranges` overwrite in part."""
        self.max_partners: int | None = None
        """For a large model: the partners whose whole models fitted when its first script came."""
        self._job = job
        self._model = model
        self._part = part
        self._run = run
        self._earlier = earlier
        self._model_version = 0  # rises whenever the script must load the shared model again
        # Whether the script must drop its own steps when it loads the model.
        self._replaces_model = True
        self._finish_reason = ""  # set once the job is finished
        self._last_evaluation_problem = ""
        self._needs = ""  # what the first script of a large model is told about memory and disk
        self.server = ScriptServer(
            path, self._greet, self._keep_archive, run=run.name, give_earlier=self._give_earlier
        )

    def is_attached(self) -> bool:
        """Look whether the script is still there."""
        self.server.read()
        return self.server.is_attached

    @property
    def can_stream(self) -> bool:
        """Whether the script can take its next turn in legs."""
        return self.hello.can_stream and not self.needs_whole_turn

    def describe(self) -> ScriptTold:
        """Tell the daemon about the script, or about the last one while none is attached."""
        is_attached = self.is_attached()
        layout = self._model.memory.layout
        return ScriptTold(
            is_attached,
            self.hello.optimizer,
            self.has_ended,
            self.hello.untrained_hashes,
            tuple(layout.names[layout.parameters :]),
            self.hello.best,
            self.hello.small_frozen_hashes,
            self._model.must_withhold(self.hello),
        )

    # Admission.

    def wait(self, on_waiting: OnWaiting, on_grown: Callable[[], None]) -> None:
        """Wait until a script is attached, and has written what it has to. `on_waiting` is called
        regularly, with the reason. `on_grown` is called if the script brings more layers."""
        model = self._model
        server = self.server

        def report_absence() -> None:
            if server.is_attached:
                return
            # The script has left, so it will not complete its growth. Cancel that before
            # `on_waiting`, during which another script may attach and begin its own.
            model.growth = None
            refusal = server.refusal
            reason = f"{NO_SCRIPT}; the last one was refused: {refusal}" if refusal else NO_SCRIPT
            on_waiting(reason, server.refusal_code)

        # While the model grows, `model.growth` has its new, larger memory. A script sends "ready"
        # when it has written its weights, to that memory or to a model that had none.
        while not server.is_attached or model.takes_first_weights or model.growth is not None:
            # The connecting script may have just submitted a new run, and must not attach to this
            # one. So report to the daemon first, which can then give the learner the new run.
            server.serve(before_accept=report_absence)
            if not server.is_attached:
                report_absence()
            elif model.growth is not None and server.take("ready"):
                model.grow()
                on_grown()
            elif model.takes_first_weights and server.take("ready"):
                if all(finite_rows(model.memory.x)):
                    model.has_weights = True
                    self._say_needs()
                else:
                    self.tell("refuse", NOT_FINITE)

    def accept(self) -> None:
        """Greet the script that connects. If the job is finished, tell it so at once."""
        self.server.accept()
        if self._finish_reason and self.server.is_attached:
            self.tell("finish", self._finish_reason)

    def _greet(self, hello: Hello) -> tuple[Welcome, Sequence[int]]:
        """Return the welcome and the shared memory's descriptors. Raises LearnerError to refuse."""
        check_hello(self._job, hello)
        statement = self._check_room(hello)
        memory = self._model.admit(hello)
        # `admit` returns new memory only to a script that trains more layers.
        has_grown = memory is not self._model.memory
        needs_weights = has_grown or self._model.takes_first_weights
        welcome = self._welcome(hello, self._run.name, self._model, needs_weights=needs_weights)
        descriptors = [memory.descriptors[name] for name in welcome.segment_names]
        if has_grown:  # the learner will restart with the new layers, and the script attaches again
            return welcome, descriptors
        self.hello = hello
        self.samples = hello.samples
        self.has_ended = False
        self.needs_whole_turn = False
        self._replaces_model = True
        self._last_evaluation_problem = ""
        self._needs = statement
        self.warnings = warnings_for(self._job, hello)
        if self._model.has_weights:
            self.warnings.append(WEIGHTS_REPLACED)
        try:
            personal.take_over(self._run, self._earlier, memory.layout.digest)
        except OSError as error:
            self.warnings.append(NO_PERSONAL.format(error.strerror or error))
        return welcome, descriptors

    def _check_room(self, hello: Hello) -> str:
        """Before a large model's run begins here, return a statement of its needs; else ''. Raises
        LearnerError (script) if it cannot fit. Also sets `max_partners`."""
        job = self._job
        weights = layout_of(hello, buffers=False).trained
        has_begun = self._model.has_weights
        is_checked = has_begun and self.max_partners is not None
        if is_checked or weights < needs.MIN_WEIGHTS:
            return ""
        welcome = make_welcome(job, hello, part=self._part, needs_weights=True)
        costs = needs.costs_of(job, corrects_gradients=welcome.corrects_gradients)
        room = needs.Room.at(self._run)
        if has_begun:  # its checkpoint is part of the needs, and is loaded already
            room = replace(room, free_memory=room.free_memory + int(costs.checkpoint * weights))
        self.max_partners = needs.max_partners(weights, costs, room)
        if has_begun:
            return ""
        if (lack := needs.why_no_room(weights, costs, room)) is not None:
            raise LearnerError("script", lack.message, lack.reason_code)
        may_stream = "fragment" in welcome.segment_names
        return needs.describe_needs(weights, costs, room, may_stream=may_stream)

    def _say_needs(self) -> None:
        """Unlike the warnings, this does not wait for the first turn, which may come late."""
        if self._needs:
            with contextlib.suppress(LearnerError):  # the script has just ended
                self.server.send("say", reason=self._needs)

    def _welcome(self, hello: Hello, run: str, model: RunModel, *, needs_weights: bool) -> Welcome:
        welcome = make_welcome(self._job, hello, part=self._part, needs_weights=needs_weights)
        stored_in = str(self._run.absolute().parent / run / personal_files.FOLDER)
        return replace(welcome, run=run, optimizer=model.optimizer, personal_folder=stored_in)

    def _give_earlier(self, channel: JsonChannel, hello: Hello) -> None:
        """Send a script the model of a finished run. Raises LearnerError or ChannelClosed."""
        model, reason = load_finished_run(self._job, self._run.parent, hello)
        welcome = self._welcome(hello, hello.run, model, needs_weights=False)
        # This script only loads the model, so turn off all that serves training.
        welcome = replace(
            welcome,
            is_from_neighbour=hello.run.startswith(RECEIVED),
            segment_names=("model",),
            has_guard=False,
            corrects_gradients=False,
            accepts_folder=False,
        )
        try:
            descriptors = [model.memory.descriptors["model"]]
            channel.send("welcome", segments=descriptors, **welcome.to_message())
            if hello.best:
                dimension = model.memory.layout.dimension
                candidates.send_chosen(self._run.parent / hello.run, dimension, channel.send)
            # These fields, as in `send_with_model`, make the script load the whole model.
            channel.send("finish", model=0, replace=True, changed=[], joint=True, reason=reason)
        except OSError as error:
            message = f"the script cannot get the model's memory ({error.strerror})"
            raise LearnerError("script", message) from None
        finally:
            model.close()

    def _keep_archive(self, descriptor: int) -> None:
        """Store the script's zip file with the configuration files of a library such as
        transformers. An export as a folder needs them (`learner.script.folder`).
        """
        growth = self._model.growth
        memory = self._model.memory if growth is None else growth.memory
        try:
            folder.keep(descriptor, self._run, memory.layout.digest)
        except OSError as error:
            self.warnings.append(NO_FOLDER.format(error.strerror or error))

    # The script's copy of the model.

    def note_change(self, ranges: Ranges) -> None:
        """Note that the script must load these ranges of the shared model."""
        self.changed_ranges += ranges
        self.is_joint = False
        self._model_version += 1

    def reload_model(self) -> None:
        """Make the script load the whole shared model, and drop the steps of its overlap."""
        self._replaces_model = True
        self._model_version += 1

    # Messages.

    def send_with_model(self, kind: str, **fields: object) -> None:
        """Send the script a message, and tell it which version of the shared model to load first.
        Raises LearnerError (script) if no script is attached.
        """
        if self._model.awaits_weights:  # the script keeps its own meanwhile
            self.server.send(kind, **fields)
            return
        changed = [(where.start, where.stop) for where in self.changed_ranges]
        self.server.send(
            kind,
            model=self._model_version,
            replace=self._replaces_model,
            changed=changed,
            joint=self.is_joint,
            streamed=self.is_streamed and self.hello.can_stream,
            **fields,
        )
        self._replaces_model = False
        self.changed_ranges = ()

    def send_warnings(self) -> None:
        """Raises LearnerError (script) without a script."""
        while self.warnings:
            self.server.send("say", reason=self.warnings.pop())

    def report_evaluation_problem(self, problem: str) -> None:
        """Tell the owner, unless the last problem was the same. Raises LearnerError (script)."""
        if problem != self._last_evaluation_problem:
            self._last_evaluation_problem = problem
            self.server.send("say", reason=problem)

    def tell(self, kind: str, reason: str) -> None:
        """Send `pause`, `resume`, `say`, `finish` or `refuse`, if a script is attached."""
        if kind == "finish":
            self._finish_reason = reason
        if self.server.is_attached:
            with contextlib.suppress(LearnerError):  # the script has just ended
                if kind == "finish" and self.hello.best:
                    dimension = self._model.memory.layout.dimension
                    candidates.send_chosen(self._run, dimension, self.server.send)
                self.send_with_model(kind, reason=reason)
        if kind == "refuse":
            self.server.drop(refusal=reason)

    def refuse(self, reason: str) -> NoReturn:
        """Send the script away, and raise LearnerError (script)."""
        self.tell("refuse", reason)
        raise LearnerError("script", reason)
