"""Implements `gossipd.attach`: describes a script to the learner, and returns its `Peer`."""

from __future__ import annotations

import atexit
import contextlib
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.client import Target, laboratory_folder, locate
from gossipd.exports.hugging_face import describe_to
from gossipd.peer import GRAPH_REMEDY, Peer
from gossipd.script.correction.correctable import why_not_corrected
from gossipd.script.correction.gradients import WholeTurnCorrection
from gossipd.script.hooks.compiler import has_own_cuda_graph
from gossipd.script.hooks.opacus_noise import keep_noise_secret
from gossipd.script.hooks.optimizers import MOMENTUM_KEYS, Optimizers
from gossipd.script.hooks.private_steps import PrivateTraining
from gossipd.script.laboratory.attachment import Laboratory
from gossipd.script.metrics.best_model import signed_metric
from gossipd.script.metrics.comparison import write_metrics
from gossipd.script.metrics.evaluation_mode import in_evaluation_mode
from gossipd.script.metrics.evaluations import Evaluations, Metrics
from gossipd.script.metrics.late_reports import LateReports
from gossipd.script.model.agreement import (
    frozen_hashes_of,
    optional_properties_of,
    properties_of,
    small_frozen_hashes_of,
)
from gossipd.script.model.names import short_list
from gossipd.script.model.tensors import Tensors
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.model.untrained import untrained_hashes
from gossipd.script.optimization.momentum import has_nesterov_momentum
from gossipd.script.optimization.optimizer_state import weight_states
from gossipd.script.processes.process_peers import (
    PeerKey,
    end_previous,
    is_alone,
    remember,
    take_place,
)
from gossipd.script.processes.ranks import Ranks, current_ranks
from gossipd.script.protocol import ONLY_EVALUATED, ChannelClosed, Refused
from gossipd.script.runs.connecting import connect_in_first_process, connect_to_learner
from gossipd.script.runs.finding import RunRequest, check_run_name
from gossipd.script.runs.first_model import check_first_model
from gossipd.script.runs.run_length import IS_FLOWER, JobFitter, JobTable
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.handshake import Hello, to_properties

PERSONAL = (
    "these tensors are personal: {}. They are stored with the run, at this peer only. To export"
    " them too: gossipctl model export --personal FILE"
)
CAPTURED_EARLIER = (
    "this optimizer is capturable, and the script has a CUDA graph. gossipd cannot see the steps in"
    f" a graph's replays, so nothing would be exchanged. {GRAPH_REMEDY}. If the graph has only the"
    " forward and backward passes, make the optimizer without capturable=True"
)


def attach(
    model: Any,
    optimizer: Any = None,
    *,
    run: str = "",
    steps: int = 0,
    samples: int = 1,
    batch_size: int = 0,
    evaluate: Callable[[], Metrics] | None = None,
    best: str = "",
    agree: Mapping[str, Any] | None = None,
    shared: Any = (),
    personal: Any = (),
    tokenizer: Any = None,
    data_dir: str | os.PathLike[str] | None = None,
    alone: bool = False,
    privately: PrivateTraining | None = None,
    in_trainer: bool = False,
    found_samples: int = 1,
    has_trained: bool = False,
    whole_turns: bool = False,
    fit_job: Callable[[JobTable], JobTable] | None = None,
    correction: WholeTurnCorrection | None = None,
) -> Peer:
    """Make this script a peer of the network. Returns when its first turn begins, with the weights
    from which the network trains.

    `model` is a torch module, whose trainable parameters and floating-point buffers are exchanged,
    or a dictionary of tensors or arrays. `optimizer` is the torch optimizer whose steps count, or a
    list of optimizers, of which the last one counts. Without it, the script calls `peer.step()`
    after each step.

    `run` names the run, such as "fold3". A run is identified by this name and by the values of
    `gossipd.config`. A new run starts from the leader's model. A run that exists already is
    continued, or gives its final model if it has ended. The leader's script begins each run, and
    the other scripts wait for it.

    `steps` is the number of optimizer steps that this script will take, such as `epochs *
    len(loader)`. At the leader, this is the run's length, unless the job sets `training.rounds`.

    `samples` is the size of this peer's training set. If the leader's script passes it and the job
    has the default algorithm, peers are weighted by these numbers, and learn each other's numbers.
    `batch_size` is the number of records in one step, in all processes together. Secure aggregation
    needs both values to know whether a round uses all records.

    `evaluate` is a function that returns metrics of the current weights, such as {"accuracy": 0.9,
    "loss": 0.3}. Or it returns {"outputs": logits, "targets": y} for the held-out records, from
    which gossipd computes the metrics. It is called after exchanges, in evaluation mode and without
    gradients.

    `best` names a metric of `evaluate`, such as "accuracy", or "-error" if lower is better. The
    owners then choose one model by the mean of their scores, which `peer.load_best()` loads. The
    others see your score, and its weight: the number of records, which `evaluate` returns as
    "records".

    Further arguments:
    - `agree`: values that must be equal at all peers besides the model, such as {"classes": ["cat",
      "dog"]};
    - `tokenizer`: a tokenizer or processor, which is exported with a model of transformers or PEFT;
    - `data_dir`: the daemon's data directory; the default is the same as for gossipctl;
    - `alone`: train without a daemon, as with GOSSIPD_ALONE=1;
    - `has_trained`: true if the weights were already trained on this owner's records. A run with
      secure aggregation or differential privacy must not start from such weights.

    Six arguments are for gossipd's own integrations:
    - `privately` is for gossipd.private;
    - `in_trainer` is true for the callback of a trainer, such as Lightning;
    - `found_samples` is that callback's count of the records, used if `samples` is not given;
    - `whole_turns`, `fit_job` and `correction` are for gossipd.flower, whose turns have no single
      steps.

    gossipd warns of tensors that training changes but that are not exchanged. `shared` adds such
    tensors to the exchange, and `personal` declares that they may differ between owners. Each is a
    list of modules (such as a loss with weights), parameters, or names in the model
    ("*moving_mean"), and must be the same at all peers. A shared module outside the model is
    attached as in `[model, module]`. A personal part of the model, such as `model.head` or
    "*.bn*", is never sent, corrected or mixed, and may differ in shape. It is stored with the run.

    With torch.distributed, every process calls this after its model was wrapped.

    Raises NotRunning without a daemon, and Refused if the network trains another model.
    """
    check_run_name(run)
    best = signed_metric(best, evaluates=evaluate is not None)
    ranks = current_ranks()
    trained = TrainedModel(model, ranks, shared=shared, personal=personal)
    if privately is not None:
        _refuse_tensors_without_noise(trained, model)
    optimizers = None if optimizer is None else Optimizers(optimizer)
    if alone or is_alone():
        return _peer_without_daemon(trained, ranks, optimizers, steps, evaluate, best)

    if optimizers is not None and optimizers.may_be_captured and has_own_cuda_graph():
        raise Refused(CAPTURED_EARLIER)
    if ranks.is_first and (personal_names := trained.personal_in_model()):
        say(PERSONAL.format(short_list(personal_names)))
    # `request` asks the daemon for the script's run. If the run is new, `fitter` fits its template.
    target = locate(data_dir=data_dir)
    passes_samples = samples > 1  # the default 1 means that the number is not known
    records = samples if passes_samples else found_samples
    fitter = JobFitter(
        target, steps=steps, has_samples=records > 1, passes_samples=passes_samples, fit_job=fit_job
    )
    request = RunRequest(target, run, fitter, ranks)

    trained.has_stepped = has_trained or _has_trained_already(trained, optimizers)
    laboratory = None
    if (folder := laboratory_folder()) is not None:
        laboratory = Laboratory(folder, fitter, trained, optimizers)
        evaluate = laboratory.outside_training(evaluate)
    # Only a Flower client has `whole_turns`, and it can be corrected only through `correction`.
    script = _Script(
        trained,
        ranks,
        optimizers,
        request,
        laboratory,
        optimizer_settings={} if optimizers is None else optimizers.settings(),
        samples=records,
        batch_size=batch_size,
        evaluates=evaluate is not None,
        best=best,
        agree=agree,
        tokenizer=tokenizer,
        whole_turns=whole_turns,
        why_turns_uncorrected=IS_FLOWER if correction is None else correction.why_uncorrected,
        privately=privately,
        untrained=untrained_hashes(trained),
        came_trained=trained.has_stepped,
    )

    # Creating the `Peer` connects it, and waits for the first turn.
    peer_key = _replace_earlier_peer(target, request)
    peer = Peer(
        trained,
        ranks,
        lambda: script.connect(target),
        optimizers=optimizers,
        steps=steps,
        evaluate=evaluate,
        chooses_best=bool(best),
        privately=privately,
        in_trainer=in_trainer,
        late_reports=LateReports(target, request.run_id),
        correction=correction,
    )

    keep_noise_secret(peer)
    script.check_first_model(peer)
    if not peer.finished:
        remember(peer_key, peer)  # so that a later `attach`, or the script's exit, can end it
        if ranks.is_first:
            fitter.name_ignored_steps(rounds=peer.rounds, run_steps=peer.steps)
    return peer


def _refuse_tensors_without_noise(trained: TrainedModel, model: Any) -> None:
    if trained.declared.model is not model or trained.declared.shared():
        raise Refused("`shared` tensors would get no noise: in a private script, leave it out")
    if names := trained.personal_in_model():
        raise Refused(
            f"{names[0]} cannot be personal in a private script: gossipd checks only exchanged"
            " tensors for changes without noise. Leave it out of `personal`"
        )


def _replace_earlier_peer(target: Target, request: RunRequest) -> PeerKey:
    """Disconnect the `Peer` of this thread's last `attach` to this daemon, if there is one. Returns
    the key under which to `remember` the new peer.

    If the earlier peer is for another run of the experiment, such as a fold, its training is ended
    first.
    """
    if request.follows_other_run:
        end_previous(target.socket_path)
    return take_place(target.socket_path)


def _peer_without_daemon(
    trained: TrainedModel,
    ranks: Ranks,
    optimizers: Optimizers | None,
    steps: int,
    evaluate: Callable[[], Metrics] | None,
    best: str,
) -> Peer:
    peer = Peer(
        trained,
        ranks,
        attach=None,
        optimizers=optimizers,
        steps=steps,
        evaluate=evaluate,
        chooses_best=bool(best),
    )
    # `gossipctl compare` sets this variable, to get the script's metrics at its exit.
    if (metrics_file := os.environ.get("GOSSIPD_FIGURES")) and ranks.is_first:
        # That command also evaluates other models, by loading them into `weights`. This is
        # impossible at the exit of a script with several processes.
        weights = trained.weights if ranks.count == 1 else None
        if evaluate is not None:
            evaluate = in_evaluation_mode(trained.declared.model, evaluate)
        evaluations = Evaluations(evaluate, trained.modules, counts_records=bool(best))
        atexit.register(write_metrics, Path(metrics_file), evaluations.answer, weights)
    return peer


@dataclass(frozen=True)
class _Script:
    """What a script tells the learner whenever it attaches: mostly the arguments of `attach`."""

    trained: TrainedModel
    ranks: Ranks
    optimizers: Optimizers | None
    request: RunRequest
    laboratory: Laboratory | None  # None with a daemon
    optimizer_settings: dict[str, str]  # as they were at the call of `attach`
    samples: int
    batch_size: int
    evaluates: bool
    best: str  # with its sign
    agree: Mapping[str, Any] | None
    tokenizer: Any
    whole_turns: bool
    # With `whole_turns`: why the gradients cannot be corrected by SCAFFOLD, or ''.
    why_turns_uncorrected: str
    privately: PrivateTraining | None
    untrained: tuple[str, ...]  # as they were at the call of `attach`
    came_trained: bool

    def connect(self, target: Target) -> Attachment:
        """Attach to the daemon's learner. Raises NotRunning or Refused."""
        weights = self.trained.weights
        self.ranks.check_same_model(
            [*weights.parameters, *weights.buffers], self.trained.exchanged()
        )
        hello = self._hello()
        if self.laboratory is not None:
            attachment = self.laboratory.connect(target, hello)
        else:
            attachment = connect_in_first_process(
                self.ranks, lambda: connect_to_learner(target, weights, hello, self.request)
            )
        welcome = attachment.welcome
        self.request.welcome = welcome
        # Say how a Hugging Face model is exported as a folder. Only rank 0 has a channel.
        if attachment.channel is not None and welcome.accepts_folder:
            with contextlib.suppress(ChannelClosed):  # the next read notices it
                describe_to(
                    attachment.channel, self.trained.declared.model, weights, self.tokenizer
                )
        return attachment

    def check_first_model(self, peer: Peer) -> None:
        """Warn if the script has got an old model where it may expect a new one."""
        if peer.reason.startswith(ONLY_EVALUATED) and not self.request.was_finished:
            return  # it has just scored the model, as the leader has asked
        modules = self.trained.modules
        check_first_model(
            modules[0] if modules else self.trained.declared.model,
            self.request,
            is_finished=peer.finished,
            optimizer=self.optimizer_settings,
        )

    def _hello(self) -> Hello:
        """Build a new hello for each attachment: the script may have unfrozen layers since."""
        trained = self.trained
        model = trained.declared.model
        # SCAFFOLD needs all processes of the script to apply its correction.
        why_uncorrected = why_not_corrected(
            self.optimizers, trained.exchanged_parameters(), processes=self.ranks.count
        )
        if not self.ranks.all(not why_uncorrected):
            why_uncorrected = why_uncorrected or "another of its processes has too little memory"
        if self.whole_turns:
            why_uncorrected = self.why_turns_uncorrected
        # *Properties* are what must be equal at all peers: `agree`, and the frozen weights.
        # `shared` and `personal` tensors change, so they do not count as frozen.
        changing = trained.declared.shared() | trained.declared.personal()
        properties = properties_of(model, self.agree, self.ranks, excluded=changing)
        personal = trained.declared.personal().values()
        optional_properties = optional_properties_of(model, self.tokenizer, personal)
        follows_plans = not self.whole_turns and self.privately is None
        return Hello(
            pid=os.getpid(),
            processes=self.ranks.count,
            parameters=trained.weights.parameters,
            buffers=trained.weights.buffers,
            state_extras=trained.weights.state_extras,
            properties=to_properties(properties),
            optional_properties=to_properties(optional_properties),
            frozen_hashes=tuple(frozen_hashes_of(model, self.ranks, excluded=changing)),
            small_frozen_hashes=tuple(small_frozen_hashes_of(model, self.ranks, excluded=changing)),
            untrained_hashes=self.untrained,
            has_grown=trained.has_grown_before,
            are_new_layers_untrained=trained.are_new_layers_untrained,
            has_stepped=trained.has_stepped,
            came_trained=self.came_trained,
            samples=max(1, int(self.samples)),
            batch_size=max(0, int(self.batch_size)),
            sampling_rate=self.privately.rate if self.privately is not None else 0.0,
            evaluates=self.evaluates,
            best=self.best,
            follows_clock=not self.whole_turns,
            why_uncorrected=why_uncorrected,
            follows_plans=follows_plans,
            can_stream=follows_plans and isinstance(trained.weights, Tensors),
            has_nesterov_momentum=has_nesterov_momentum(self.optimizers),
            optimizer=self.optimizer_settings,
        )


def _has_trained_already(trained: TrainedModel, optimizers: Optimizers | None) -> bool:
    """Whether gradients or an optimizer's state show that the script has trained already."""
    has_gradients = any(weight.grad is not None for weight in trained.parameters().values())
    states = weight_states([] if optimizers is None else optimizers.all)
    return has_gradients or any(state.floats.keys() & MOMENTUM_KEYS for state in states)
