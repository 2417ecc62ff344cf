"""Defines `Peer`, which a training script gets from `gossipd.attach` and calls in its loop.

It decides which of the script's steps count. `gossipd.script.turns.driver` exchanges the weights
when a turn's steps are done.

A peer is *in its job* until it has *left*: the job is finished, or the script has closed the peer.
The script may still call it afterwards. A peer that trains *alone* has no daemon, and never leaves.

Rules kept here:
- if `attach` was given the optimizer, gossipd counts the optimizer's steps. Otherwise, it counts
  the calls of `Peer.step`;
- the exchange happens in the call of `Peer.step` that follows a turn's last optimizer step. If the
  script makes no such calls, it happens when all optimizers of that iteration have stepped, and
  never within a backward pass;
- a private script (`gossipd.private`) calls `may_step` before each step;
- a peer that has left its job keeps no reference to the model, so the model is freed when the
  script drops it. Only with the argument `best`, it keeps one for `load_best`.
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any

from gossipd.client import laboratory_folder
from gossipd.parts import part
from gossipd.script.correction.gradients import WholeTurnCorrection
from gossipd.script.hooks.backward_pass import call_outside_backward
from gossipd.script.hooks.compiler import hide_methods, is_capturing
from gossipd.script.hooks.later_steps import claim_steps, watch_later_steps
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.private_steps import PrivateTraining
from gossipd.script.hooks.step_hooks import listen_to_steps, runs_hooks, weakly
from gossipd.script.metrics.best_model import BestModel, Candidates
from gossipd.script.metrics.evaluation_mode import in_evaluation_mode
from gossipd.script.metrics.evaluations import Evaluations, LateEvaluations, Metrics
from gossipd.script.metrics.late_reports import LateReports
from gossipd.script.model.late_edits import LateEdits
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.optimization.slow_weights import find_copies
from gossipd.script.processes.process_peers import forget
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Refused
from gossipd.script.runs.end_warnings import EndWarnings
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment, Connection
from gossipd.script.turns.driver import Turns
from gossipd.script.turns.handover import Handover
from gossipd.script.turns.joint_model import FinalModel, check_at_exit

# Warn after this many calls of `step` without an optimizer step. By then, GradScaler's scale has
# fallen by a factor of 10**30.
SKIPPED_CALLS = 100
ALL_SKIPPED = (
    f"the loss is not finite, and the optimizer has taken no step in {SKIPPED_CALLS} calls of"
    " peer.step: GradScaler skips them, so nothing is exchanged. End this script, and look for NaN"
    " in its data, or lower its learning rate"
)
REPLACED = (
    "a later call of gossipd.attach in this process has replaced this peer. To train several"
    " models, attach them together: gossipd.attach([a, b])"
)
NEEDS_BEST = 'load_best needs attach(…, evaluate=evaluate, best="accuracy"), or another metric'
NO_BEST = "this peer has no best model of the run, so the script keeps its last model"
GRAPH_REMEDY = "Call attach without the optimizer, and peer.step() after each replay of the graph"
CAPTURED = (
    "this step is recorded in a CUDA graph, whose replays gossipd cannot see, so nothing would be"
    f" exchanged. {GRAPH_REMEDY}. Or record only the forward and backward passes"
)
STEP_IN_BLOCK = (
    "a step within `evaluate` or `with peer.joint_model()` would be lost; take it after that block"
)
MAY_BE_CAPTURED = (
    "this optimizer is capturable. If its step is in a CUDA graph already, gossipd cannot see it,"
    f" and nothing is exchanged. {GRAPH_REMEDY}"
)


@dataclass(frozen=True)
class _Training:
    """Everything in a peer that refers to the script's tensors, optimizers or processes."""

    trained: TrainedModel  # the script's model, and which of its tensors are exchanged
    optimizers: Optimizers | None  # None if `attach` was given no optimizer
    handover: Handover  # copies the weights to the learner, and the mixed weights back
    connection: Connection  # to the learner
    evaluations: Evaluations
    turns: Turns  # counts the steps of each turn, and answers the learner's messages
    # Warns a script that changes its weights after `optimizer.step` and never calls `Peer.step`.
    # The exchange within `optimizer.step` misses such changes.
    late_edits: LateEdits | None


class Peer:
    """This script in the network. `gossipd.attach` creates it."""

    def __init__(
        self,
        trained: TrainedModel,
        ranks: Ranks,
        attach: Callable[[], Attachment] | None,
        *,
        optimizers: Optimizers | None = None,
        steps: int = 0,
        evaluate: Callable[[], Metrics] | None = None,
        chooses_best: bool = False,
        privately: PrivateTraining | None = None,
        in_trainer: bool = False,
        late_reports: LateReports | None = None,
        correction: WholeTurnCorrection | None = None,
    ) -> None:
        """Create the peer, and wait for its first turn.

        - `attach`: connects to the learner, and raises NotRunning if there is no daemon. It is None
          for a script that trains alone;
        - `steps`: the number of steps that the script wants; 0 if it is unknown;
        - `chooses_best`: whether `attach` was given `best`;
        - `in_trainer`: true for a trainer's callback, which needs no advice on when to save the
          model;
        - `late_reports`: sends the metrics that are reported after the run's end;
        - `privately`: the callbacks of a script with differential privacy; otherwise None;
        - `correction`: SCAFFOLD's correction of the gradients, given only for a Flower client.
        """
        self.finished = False
        """Whether the job is finished: its rounds are done, or its owner stopped it."""
        self.reason = ""
        """Why it is finished."""
        self.round = 0
        """The current round, from 1."""
        self.rounds = 0
        """The job's number of rounds."""
        self.round_s = 0.0
        """The seconds of a round if the job's rounds go by the clock, else 0."""
        self.steps = steps
        """The optimizer steps of the whole run. By the clock, each round counts as the job's
        `training.local_steps`, however many this script takes."""
        self.part, self.parts = part()
        """This peer's part of a shared data set, from 0, and the number of parts."""
        self._is_alone = attach is None
        # Set below, after connecting. It is None again after a step beyond the run's end, because
        # later metrics do not describe the run's final model.
        self._late_reports: LateReports | None = None
        self._end_warnings = EndWarnings(is_enabled=not (in_trainer or laboratory_folder()))
        handover = Handover(trained, optimizers, ranks, correction)
        connection = Connection(attach, ranks)
        # What `evaluated` uses after the peer has left its job. It does not keep the model alive.
        self._late_evaluations: Evaluations | LateEvaluations = Evaluations(None)
        if evaluate is not None:
            self._late_evaluations = LateEvaluations(evaluate, trained.modules)
            evaluate = in_evaluation_mode(trained.declared.model, evaluate)
        evaluations = Evaluations(evaluate, trained.modules, ranks, counts_records=chooses_best)
        candidates = Candidates(trained)
        self._candidates = candidates if chooses_best else None
        self._model_for_best = trained if chooses_best else None
        self._ranks = ranks
        self._in_trainer = in_trainer
        turns = Turns(
            self,
            connection,
            handover=handover,
            evaluations=evaluations,
            candidates=candidates,
            ranks=ranks,
            optimizers=optimizers,
            privately=privately,
            end_warnings=self._end_warnings,
            on_left=weakly(self._on_left),
        )
        late_edits = None if optimizers is None else LateEdits(trained, optimizers)
        # None after the peer has left its job (`_on_left`).
        self._training: _Training | None = _Training(
            trained, optimizers, handover, connection, evaluations, turns, late_edits
        )
        # After the peer has left: its joint model, if it has got one, and what the script has done.
        self._final_model: FinalModel | None = None
        self._has_stepped_after_end = False
        self._final_steps = 0
        self._final_optimizers: list[weakref.ref[Any]] = []
        check_at_exit(None)  # the script may use the model of its last run again
        # Whether a hook on the optimizer reports the steps that the script takes after the peer has
        # left. Without that hook, each call of `step` counts as such a step.
        self._sees_later_steps = False
        # Whether the script has called `step` since the last optimizer step. `_on_optimizer_step`
        # then expects another call. A private script starts with true, because a wrong guess does
        # no harm there: `may_step` makes up for a missed exchange before the next step.
        self._was_step_called = privately is not None
        self._is_replaced = False  # whether a later `attach` has taken this peer's place
        self._calls_since_optimizer_step = 0  # of `step`
        _hider.hide()
        if optimizers is None and trained.exchanged():
            listen_to_steps(_hider)  # the steps of any optimizer in this process
        # An earlier peer of this process may still watch these optimizers (`_on_left`). End that.
        claim_steps([] if optimizers is None else optimizers.with_wrappers)
        if attach is not None:  # this blocks until the first turn begins
            turns.connect(attach())
            turns.warn_if_run_is_shorter(steps)
        # A script that attaches to a finished run must not change that run's stored metrics.
        if not self.finished and ranks.is_first:
            self._late_reports = late_reports
        # `version` changes whenever the network or the guard changes the weights. `step`
        # compares it with this copy.
        self._seen_weights_version = turns.held.version
        if optimizers is not None:
            optimizers.on_step(self._on_optimizer_step)
            # Also count an optimizer that the script makes later. A private script is excepted,
            # because such an optimizer would add no noise.
            if privately is None:
                optimizers.follow(trained.tensors)
            if self.is_in_job and optimizers.may_be_captured:
                say(MAY_BE_CAPTURED)

    def step(self, loss: Any = None) -> bool:
        """Report a training step. Returns whether a turn's exchange has ended since the last call,
        or the guard has changed the weights.

        Call this after each optimizer step. At a turn's end, it exchanges the weights. If `attach`
        was given the optimizer, a script may omit these calls; the exchange then happens within
        `optimizer.step`. `loss` is the step's training loss: a number, a tensor with one value, or
        a dictionary of losses, whose sum is used.

        Raises TypeError for another kind of loss. Raises Refused if a later `attach` has replaced
        this peer, or during the capture of a CUDA graph.
        """
        self._refuse_if_replaced()
        if (training := self._training) is None:  # the peer has left its job
            if not self._sees_later_steps:
                self._on_later_step()
            return False
        self._refuse_lost_step()
        turns = training.turns
        if training.optimizers is None:  # otherwise `_on_optimizer_step` has counted the step
            turns.steps.taken += 1
        if self._is_alone:
            return False
        if loss is not None:
            turns.local.losses.add(loss)
        # `turns.after_step` exchanges the weights if the turn is over. It must not run during an
        # optimizer step, where the weights are temporary: inside a closure, or between the two
        # passes of sharpness-aware minimization.
        if training.optimizers is None or not training.optimizers.is_in_step:
            self._was_step_called = True
            if training.late_edits is not None:
                training.late_edits.forget()
            turns.after_step()
        # Without optimizer steps, no turn ends. So warn if the weights change in another way
        # (`check_idling`), or if GradScaler skips every step.
        if training.optimizers is not None:
            self._calls_since_optimizer_step += 1
            training.handover.mistakes.check_idling(self._calls_since_optimizer_step)
            if (
                self._calls_since_optimizer_step == SKIPPED_CALLS
                and not turns.local.losses.is_finite()
            ):
                say(ALL_SKIPPED)
        has_changed = turns.held.version != self._seen_weights_version
        self._seen_weights_version = turns.held.version
        return has_changed

    def end_turn(self, *, loss: float | None, samples: int) -> None:
        """For `gossipd.flower`: report that a whole turn was trained on `samples` records. Returns
        when the next turn begins, even if the job would allow training during the exchange.
        """
        self._refuse_if_replaced()
        if self.is_in_job:
            if loss is not None:
                self._turns.local.losses.add(loss)
            self._turns.end_turn(max(1, samples))  # 0 would mean that the number is unchanged

    def tell_of_work(self) -> None:
        """For `gossipd.flower`: show the daemon that a long turn without single steps is still
        running. The daemon takes any change in the number of steps as progress. Another thread may
        call this while no other method runs."""
        if self._training is not None:
            steps = self._turns.steps
            steps.taken = 0 if steps.taken else 1  # alternate, so that the number changes
            self._training.connection.send("step", steps=steps.taken)

    @property
    def sends_unmasked(self) -> bool:
        """For `gossipd.flower`: whether the next turn's weights would be sent without secure
        aggregation.
        """
        attachment = None if self._training is None else self._training.connection.attachment
        return attachment is not None and not attachment.welcome.has_secure_aggregation

    @property
    def _turns(self) -> Turns:
        assert self._training is not None
        return self._training.turns

    def _on_optimizer_step(self, steps: int) -> None:
        """Count `steps` optimizer steps. The optimizer's hook calls this after each step."""
        if (training := self._training) is None:
            return
        self._refuse_lost_step()
        training.handover.after_optimizers()
        self._turns.steps.taken += steps
        self._calls_since_optimizer_step = 0
        assert training.optimizers is not None
        if not training.optimizers.is_iteration_open:
            call_outside_backward(self._after_iteration)

    def _after_iteration(self) -> None:
        if (training := self._training) is None:
            return
        # A script that has called `step` after its previous optimizer step will probably do so
        # again. Leave the exchange to that call, which brings the loss. Otherwise exchange here.
        if self.is_in_job and not self._was_step_called:
            self._turns.after_step()
            if training.late_edits is not None:
                training.late_edits.after_step(self.round, self.rounds)
        self._was_step_called = False

    def _on_later_step(self) -> None:
        """Handle a training step after the peer has left. The weights are then no longer the run's
        final weights, so later metrics are not stored for that run.
        """
        self._refuse_if_replaced()
        self._late_reports = None
        self._has_stepped_after_end = True
        check_at_exit(None)  # the next warning says it
        if self.finished:
            self._end_warnings.on_step_after_end()

    @property
    def is_joint(self) -> bool:
        """Whether the model has the averaged weights now, without later steps or other changes. Ask
        it in `evaluate` or after `step`, before you keep a best model. Always true without a
        network."""
        if self._training is None:
            final = None if self._has_stepped_after_end else self._final_model
            return final is not None and final.fingerprint.matches()
        return self._is_alone or self._turns.held.is_joint

    def joint_model(self) -> AbstractContextManager[None]:
        """Return a context in which the model has the weights of the last exchange, to validate or
        save them. Afterwards it has this script's own weights again, exactly as they were.

        It waits for an exchange that is under way. All processes must enter it, and take no step
        within it. Without a network, and after the run, it changes nothing.
        """
        return self._turns.showing_shared_model() if self.is_in_job else nullcontext()

    @property
    def is_in_job(self) -> bool:
        """Whether the steps of this script still reach the network."""
        return self._training is not None and not self._is_alone and not self.finished

    def may_step(self) -> bool:
        """For `gossipd.private`: check whether the daemon has counted the next step in the privacy
        budget. It counts only the steps of turns. So if the turn is complete, this exchanges the
        weights, and waits for the next turn or the job's end.
        """
        self._refuse_if_replaced()
        if self.is_in_job and self._turns.has_done_turn():
            self._turns.after_step()
        return self.is_in_job

    def on_replaced(self) -> None:
        """Leave the network, because another `attach` takes this peer's place."""
        self.close()
        self._is_replaced = True

    def _on_left(self) -> None:
        """Drop all references to the script's model, because no further turn comes."""
        if (training := self._training) is None:
            return
        self._final_steps = training.turns.steps_done
        if self.finished and training.turns.held.is_joint:
            known = [] if training.optimizers is None else training.optimizers.with_wrappers
            self._take_final_model(training.trained, known, training.handover.reload_final)
        self._training = None
        forget(self)  # takes it off the list of peers that the process ends at its exit
        if training.optimizers is not None:
            optimizers = training.optimizers.all  # the last one is the one whose steps count
            self._sees_later_steps = runs_hooks(optimizers[-1])
            watch_later_steps(optimizers, training.trained.modules, self._on_later_step)
            if self._candidates is not None:
                self._final_optimizers = list(map(weakref.ref, training.optimizers.with_wrappers))

    def _take_final_model(
        self, trained: TrainedModel, optimizers: list[Any], reload: Callable[[], None] | None
    ) -> None:
        """Note that the script has the joint model with which it should end."""
        if not (self._in_trainer and trained.modules):
            reload = None
        self._final_model = FinalModel(trained, optimizers, self._ranks, reload)
        self._has_stepped_after_end = False
        if laboratory_folder() is None:
            check_at_exit(self._final_model)

    def restore_final_model(self) -> bool:
        """For a trainer's callback, when the trainer returns: load the joint model again if other
        callbacks have changed the weights since the run's end. Returns whether they had."""
        if self._final_model is None or not self._final_model.restore():
            return False
        self._has_stepped_after_end = False
        return True

    def _refuse_lost_step(self) -> None:
        if not self._is_alone and is_capturing():
            raise Refused(CAPTURED)
        if self._turns.held.is_shown:
            raise Refused(STEP_IN_BLOCK)

    def _refuse_if_replaced(self) -> None:
        if self._is_replaced:
            raise Refused(REPLACED)

    def has_done_turn(self) -> bool:
        """Check whether the turn has all its steps. The next `step` then exchanges weights,
        unless gossipd needs further steps to check a suspicious loss.
        """
        return self._training is not None and self._turns.ends_turn_next()

    @property
    def steps_done(self) -> int:
        """How many of `steps` are done. For a peer that joins late, these include the rounds that
        the others have trained without it."""
        return self._final_steps if self._training is None else self._turns.steps_done

    @property
    def progress(self) -> float:
        """How far the run is, from 0 to 1: the same at all peers."""
        return 1.0 if self.finished else min(1.0, self.steps_done / (self.steps or math.inf))

    def report(self, **figures: float) -> None:
        """Add custom metrics of this round to the network's metrics, beside loss and accuracy.
        After the run's end, the first value that is reported for each name is stored as a metric of
        the final model.
        """
        if self._training is not None:
            self._turns.local.metrics.add(figures)
        elif self.finished and self._late_reports is not None:
            if self._final_model is None or self.is_joint:
                self._late_reports.send(figures)
            elif not self._has_stepped_after_end:  # which the owner has been told
                self._late_reports.refuse(figures)

    def wait(self) -> None:
        """Train no further, and return when the job is finished, with the network's final model.
        Until then, this peer's last model is mixed with those of the others."""
        if self.is_in_job:
            self._turns.wait()

    @property
    def best(self) -> BestModel | None:
        """The model that the owners have chosen by `best`: its `round`, `metric`, `score` and
        `owners`. None until the job is finished, and if none was chosen."""
        return None if self._candidates is None else self._candidates.best

    def load_best(self) -> BestModel | None:
        """Wait for the job's end, load the owners' best model, and return `best`. If there is none,
        as without a network, say so and keep the weights. Raises Refused without `best`.
        """
        if self._candidates is None:
            raise Refused(NEEDS_BEST)
        self.wait()
        if self.best is None:
            say(NO_BEST)
            return None
        assert self._model_for_best is not None
        # Otherwise `optimizer.eval()` would move the best model towards the last one.
        referred = (reference() for reference in self._final_optimizers)
        optimizers = [optimizer for optimizer in referred if optimizer is not None]
        copies = find_copies(optimizers)
        self._candidates.load_best()
        for copy in copies:
            copy.make_equal()
        self._take_final_model(self._model_for_best, optimizers, self._candidates.load_best)
        self._late_reports = None  # later metrics do not describe the run's final model
        return self.best

    def end(self) -> None:
        """Train no further, and leave the last model to the daemon, which mixes it with those of
        the others until the job is finished. A script that ends without an error does this."""
        # The laboratory still needs the script for its evaluations.
        if laboratory_folder() is not None:
            self.wait()
        elif self.is_in_job and self._turns.end_training(leaves=True):
            self.close()

    def close(self) -> None:
        """Leave before the job is finished; the daemon waits for another script then."""
        if self.is_in_job:
            self._turns.close()

    def state_dict(self) -> dict[str, int]:
        """For frameworks that save everything with the model. The network keeps a peer's round and
        weights, so there is nothing to restore."""
        return {"round": self.round}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Does nothing: see `state_dict`."""

    def evaluated(self) -> dict[str, Any]:
        """Call the script's `evaluate` with the current weights. The result has its metrics under
        the key `figures`; `Evaluations.answer` lists the other keys.
        """
        if self._training is None:
            return self._late_evaluations.answer()
        return self._training.evaluations.answer()


class _MethodHider:
    """Hides the methods that a script calls in each step from `torch.compile`, which would trace
    them, and compile again whenever one of their counters changes.
    """

    def hide(self) -> None:
        hide_methods(Peer, "step", "report")

    def before_step(self, optimizer: Any) -> None:
        """Try again, because `hide` does nothing until the compiler is imported. Torch's optimizers
        import it, so without one, `attach` may have come too early.
        """
        self.hide()


_hider = _MethodHider()
