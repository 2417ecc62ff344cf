"""Find the daemon and attach a training script to its learner."""

from __future__ import annotations

import atexit
import contextlib
import os
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.client import UNREACHABLE, ControlError, Target, call, locate
from gossipd.exports.hugging_face import describe_to
from gossipd.peer import Peer
from gossipd.script.agreement import facts_of, marks_of, told_by
from gossipd.script.attached import is_alone, remember, take_place
from gossipd.script.compared import write_figures
from gossipd.script.connection import Attachment
from gossipd.script.correction import why_not_corrected
from gossipd.script.evaluations import Figures
from gossipd.script.momentum import has_nesterov_momentum
from gossipd.script.optimizers import Optimizers
from gossipd.script.plan import IS_FLOWER, Planner
from gossipd.script.preemption import refuse_if_preempted
from gossipd.script.protocol import VERSION, Line, LineClosed, Message, NotRunning, Refused
from gossipd.script.ranks import Ranks, current_ranks
from gossipd.script.segments import BYTES_PER_VALUE, Segments
from gossipd.script.speaking import say
from gossipd.script.tensors import Weights, dimension
from gossipd.script.turns import Privately
from gossipd.script.unfreezing import Trained
from gossipd.script.weights import modules_of
from gossipd.system import local_connections

POLL_S = 0.3
SCRIPT = "script"  # the job's model.name for training scripts


def attach(
    model: Any,
    optimizer: Any = None,
    *,
    steps: int = 0,
    samples: int = 1,
    batch_size: int = 0,
    evaluate: Callable[[], Figures] | None = None,
    agree: Mapping[str, Any] | None = None,
    shared: Any = (),
    personal: Any = (),
    tokenizer: Any = None,
    data_dir: str | os.PathLike[str] | None = None,
    alone: bool = False,
    privately: Privately | None = None,
    in_trainer: bool = False,
    found_samples: int = 1,
    has_trained: bool = False,
    whole_turns: bool = False,
) -> Peer:
    """Make this script a peer of the network. Returns when its first turn begins, with the weights
    from which the network trains.

    `model` is a torch module, whose trainable parameters and floating-point buffers are exchanged,
    or a dictionary of tensors or arrays. `optimizer` is the torch optimizer whose steps count, or a
    list of optimizers, of which the last one counts; without it, the script calls `peer.step()`
    after each step. `steps` is how many this script will do, such as `epochs * len(loader)`. If it
    founds the run and the job does not say `training.rounds`, this is the run's length. `samples`
    is the size of this peer's training set. If the script founds a run with the default algorithm,
    peers are then weighted by these numbers, and learn them. `batch_size` is how many records a
    step takes in all processes: with secure aggregation, both tell whether a round takes all.
    `evaluate` returns figures of the current weights, such
    as {"accuracy": 0.9, "loss": 0.3}, or {"outputs": logits, "targets": y} of its held-out
    records, from which gossipd computes them; it is called after exchanges, in evaluation mode and
    without gradients.
    `agree` is what must be equal at all peers besides the model, such as {"classes":
    ["cat", "dog"]}. `tokenizer` (or a processor) joins a model of transformers or PEFT in an
    exported folder. `data_dir` is the data directory of the daemon, by default as for gossipctl.
    `alone` (or GOSSIPD_ALONE=1) trains without a daemon. `privately` is for gossipd.private,
    `in_trainer` for the callbacks of trainers. `found_samples` is their count of the records, for a
    script that passes no `samples`. `has_trained`: the weights were trained on this owner's
    records, so a run with secure aggregation must not start from them. `whole_turns` is for
    gossipd.flower, whose turns have no single steps.

    Tensors that training changes and that are not exchanged are reported. `shared` adds them to the
    exchange, `personal` says that they may differ between owners. Both list modules (a loss with
    weights), parameters, or names in the model ("*moving_mean"), the same at all peers. A shared
    module outside the model is attached as in `[model, module]`.

    With torch.distributed, every process calls this after its model was wrapped.

    Raises NotRunning without a daemon, and Refused if the network trains another model.
    """
    ranks = current_ranks()
    trained = Trained(model, ranks, shared=shared, personal=personal)
    declared = trained.declared
    if privately is not None and (declared.model is not model or declared.shared()):
        raise Refused("`shared` tensors would get no noise: in a private script, leave it out")
    model = declared.model
    optimizers = None if optimizer is None else Optimizers(optimizer)
    figures = None if evaluate is None else _in_evaluation_mode(model, evaluate)
    if alone or is_alone():
        return _peer_without_daemon(trained, ranks, optimizers, steps, figures)
    target = locate(data_dir=data_dir)
    trained.has_stepped = has_trained or _shows_steps(trained, optimizers)

    records = samples if samples > 1 else found_samples
    planner = Planner(
        target,
        steps=steps,
        has_samples=records > 1,
        passes_samples=samples > 1,
    )
    script = _Script(
        trained,
        ranks,
        optimizers,
        planner,
        samples=records,
        batch_size=batch_size,
        evaluates=evaluate is not None,
        agree=agree,
        tokenizer=tokenizer,
        whole_turns=whole_turns,
        privately=privately,
    )
    place = take_place(target.socket_path, optimizers)
    peer = Peer(
        trained,
        ranks,
        lambda: script.connect(target),
        optimizers=optimizers,
        steps=steps,
        evaluate=figures,
        privately=privately,
        in_trainer=in_trainer,
    )
    if not peer.finished:
        remember(place, peer)
    return peer


def _peer_without_daemon(
    trained: Trained,
    ranks: Ranks,
    optimizers: Optimizers | None,
    steps: int,
    evaluate: Callable[[], Figures] | None,
) -> Peer:
    peer = Peer(trained, ranks, None, optimizers=optimizers, steps=steps, evaluate=evaluate)
    if (file := os.environ.get("GOSSIPD_FIGURES")) and ranks.is_first:  # gossipctl compare
        # Other weights cannot be put into a model without the script's other processes.
        weights = trained.weights if ranks.count == 1 else None
        atexit.register(write_figures, Path(file), peer.evaluated, weights)
    return peer


@dataclass(frozen=True)
class _Script:
    """What a script tells each learner that it attaches to. See `attach` for the fields."""

    trained: Trained
    ranks: Ranks
    optimizers: Optimizers | None
    planner: Planner
    samples: int
    batch_size: int
    evaluates: bool
    agree: Mapping[str, Any] | None
    tokenizer: Any
    whole_turns: bool
    privately: Privately | None

    def connect(self, target: Target) -> Attachment:
        """Attach to the daemon's learner. Raises NotRunning or Refused."""
        hello = self._hello()
        weights = self.trained.weights
        attachment = _in_all_processes(
            self.ranks, lambda: _attach(target, weights, hello, self.planner)
        )
        if attachment.line is not None and attachment.facts.get("folders"):
            with contextlib.suppress(LineClosed):  # it is noticed with the next message
                describe_to(attachment.line, self.trained.declared.model, weights, self.tokenizer)
        if self.agree and not attachment.facts.get("compares"):
            say("this daemon is too old to compare what `agree` names; upgrade it")
        if hello["meaning"] and not attachment.facts.get("meanings"):
            say("this daemon is too old to compare labels, vocabulary and adapters; upgrade it")
        return attachment

    def _hello(self) -> Message:
        """Describe the script as it is now: it may have unfrozen layers since the last time."""
        trained = self.trained
        model = trained.declared.model
        uncorrected = why_not_corrected(self.optimizers, trained.exchanged_parameters())
        changing = trained.declared.shared() | trained.declared.personal()
        return {
            "version": VERSION,
            "parameters": trained.weights.parameters,
            "buffers": trained.weights.buffers,
            "rest": trained.weights.rest,
            "grown": trained.has_grown_before,
            "samples": max(1, int(self.samples)),
            "batch_size": max(0, int(self.batch_size)),
            "stepped": trained.has_stepped,
            "untrained": trained.are_new_layers_untrained,
            "evaluates": self.evaluates,
            "processes": self.ranks.count,
            "pid": os.getpid(),
            "rate": self.privately.rate if self.privately is not None else 0.0,
            "real_steps": self.optimizers is not None,
            "facts": facts_of(model, self.agree, self.ranks, but=changing),
            "frozen": marks_of(model, self.ranks, but=changing),
            "meaning": told_by(model, self.tokenizer),
            "by_clock": not self.whole_turns,
            "uncorrected": IS_FLOWER if self.whole_turns else uncorrected,
            "nesterov": has_nesterov_momentum(self.optimizers),
        }


def _shows_steps(trained: Trained, optimizers: Optimizers | None) -> bool:
    """Whether gradients or an optimizer's state show that the script has trained already."""
    has_gradients = any(weight.grad is not None for weight in trained.parameters().values())
    return has_gradients or (optimizers is not None and optimizers.have_momentum)


def _in_all_processes(ranks: Ranks, connect: Callable[[], Attachment]) -> Attachment:
    """Connect in the first process; the others get the facts, or the same error."""
    attachment: Attachment | None = None
    outcome: Message | Exception | None = None
    if ranks.is_first:
        try:
            attachment = connect()
            outcome = attachment.facts
        except (NotRunning, Refused) as error:
            outcome = error
    outcome = ranks.share(outcome)
    if isinstance(outcome, Exception):
        raise outcome
    return attachment or Attachment(outcome or {})


def _attach(target: Target, weights: Weights, hello: Message, planner: Planner) -> Attachment:
    """Wait for the learner and connect to it. Raises NotRunning or Refused."""
    last_reason = ""
    while True:
        refuse_if_preempted()
        planner.plan(hello["uncorrected"])  # another job may arrive while the script waits
        path = _script_socket(target)
        with contextlib.suppress(OSError):
            line = Line(local_connections.connect(path))
            try:
                line.send("hello", **hello)
                if (facts := line.receive()) is not None:
                    attachment = _attachment(line, facts, weights)
                    planner.explain()
                    return attachment
            except LineClosed:  # the daemon ends, or serves another script
                line.close()
        if (reason := _why_not(target)) != last_reason:
            say(f"waiting: {reason}")
            last_reason = reason
        time.sleep(POLL_S)


def _script_socket(target: Target) -> Path:
    """Where the learner of the script's job waits."""
    if target.job:
        with contextlib.suppress(ControlError):
            return Path(call(target, "train.status")["script_socket"])
    return target.socket_path.with_suffix(".script")


def _attachment(line: Line, facts: Message, weights: Weights) -> Attachment:
    if facts["kind"] == "refuse":
        line.close()
        raise Refused(facts["reason"])
    shapes = [*weights.parameters, *(weights.buffers if facts["buffers"] else ())]
    size_bytes = BYTES_PER_VALUE * dimension(shapes)
    segments = Segments(line.segments, size_bytes, corrects=facts.get("corrects", False))
    return Attachment(facts, line, segments)


def _why_not(target: Target) -> str:
    """Why no learner accepts a script now. Raises NotRunning without a daemon, and Refused if the
    network trains a built-in model."""
    try:
        job = call(target, "job.show")["job"]
        status = call(target, "train.status")
    except ControlError as error:
        if error.exit_code == UNREACHABLE:
            hint = "or set GOSSIPD_ALONE=1 to train without a network"
            raise NotRunning(f"{error}, {hint}") from None
        return str(error)
    if job is None:
        return (
            'the network has no job yet; submit one with [model] name = "script":'
            " gossipctl job submit FILE (gossipd manual scripts)"
        )
    if (name := job["model"]["name"]) != SCRIPT:
        raise Refused(
            f"the network trains the built-in model {name!r}, not a script; its daemons do that by"
            ' themselves. To train this script, submit a job with [model] name = "script"'
            " (gossipd manual scripts)"
        )
    reason = status["reason"]
    return f"the daemon is {status['state']}" + (f" ({reason})" if reason else "")


def _in_evaluation_mode(model: Any, evaluate: Callable[[], Figures]) -> Callable[[], Figures]:
    """`evaluate` without gradients, in the evaluation mode of all modules."""
    if not (models := modules_of(model)):
        return evaluate

    def evaluate_modules() -> Figures:
        import torch

        with _modes_kept(models), torch.no_grad():
            for module in models:
                module.eval()
            figures = evaluate()
        for module in _with_children(models):
            # FSDP2 would go on with the weights that it has gathered.
            if hasattr(module, "reshard"):
                module.reshard()
        return figures

    return evaluate_modules


@contextlib.contextmanager
def _modes_kept(models: list[Any]) -> Iterator[None]:
    modes = [(module, module.training) for module in _with_children(models)]
    try:
        yield
    finally:
        for module, training in modes:
            module.training = training


def _with_children(models: list[Any]) -> list[Any]:
    return [module for model in models for module in model.modules()]
