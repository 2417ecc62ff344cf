"""Takes a Flower client through the rounds of a run.

A caller creates a `Training`, calls its `attach`, and then calls its `fit` for each round of
`rounds_of`. Parameters are dictionaries of numpy arrays (`Named`).

Rules kept here:
- one fit is a whole turn, whatever the job's `training.local_steps` and `delay` are. A fit cannot
  be stopped after a fixed time, so the learner refuses the client if rounds go by the clock;
- the average is weighted by the peers' numbers of examples. Peers need these numbers before the
  first exchange, and only `fit` returns them. That is the reason for the early fit;
- the parameters from a fit on no examples are dropped.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gossipd.attaching import attach
from gossipd.client import locate
from gossipd.flower.calls import NO_PARAMETERS, Calls
from gossipd.flower.clients import Result
from gossipd.flower.correction import FitCorrection
from gossipd.flower.parameters import Named, Parameters, named, shapes
from gossipd.peer import Peer
from gossipd.script.metrics.record_count import CountedMetrics
from gossipd.script.protocol import Refused
from gossipd.script.runs.run_length import USUAL_ROUNDS, JobTable, check_weighting
from gossipd.script.terminal import say

# The seconds between two reports of activity. A daemon reports a stall after 5 s without a step.
SIGN_S = 2.0
# A process counts as working if it uses more than this fraction of a core. This is a guess.
MIN_BUSY_FRACTION = 0.01


class Training:
    """Holds a client's current parameters, and lets the client train them round by round."""

    def __init__(
        self,
        calls: Calls,
        first: Named,
        *,
        samples: int = 0,
        correction: FitCorrection | None = None,
        on_dropped_fit: Callable[[], None] = lambda: None,
    ) -> None:
        """Run the early fit unless both `first` and `samples` are known. Raises Refused.

        - `calls`: calls the client's `fit` and `evaluate`;
        - `first`: the initial parameters; empty if they are unknown;
        - `samples`: the client's number of examples; 0 if it is unknown;
        - `correction`: corrects the gradients within each fit, if the algorithm is `scaffold`;
        - `on_dropped_fit`: called if the early fit cannot count as round 1, so that the client can
          forget that fit.
        """
        self._calls = calls
        self._first = first
        self._correction = correction
        self._on_dropped_fit = on_dropped_fit
        self._round = 0  # the last round in which the client has fitted
        # The result of the early fit, until `fit` uses or drops it.
        self._early_fit: Result | None = None
        self._samples = samples
        # Whether this peer's initial parameters are the early fit's result, and so already trained.
        self._starts_from_fit = False
        start = first
        if not samples or not first:
            # `named` makes a copy, because the client may change the arrays in place.
            self._early_fit = self._call_fit(named(first), 1)
            self._samples = self._early_fit.count
            # scikit-learn decides the shapes of a model when it fits. If `first` is empty or has
            # other shapes, only the fit's result can serve as the initial parameters.
            if self._samples and shapes(self._early_fit.arrays) != shapes(first):
                self._starts_from_fit = True
                start = self._early_fit.arrays
        if not start:
            raise Refused(NO_PARAMETERS)
        self.parameters = Parameters(start)
        """The current parameters. The daemon's averaging changes them."""

    def attach(
        self,
        *,
        rounds: int,
        weighted: bool,
        fit_job: Callable[[JobTable], JobTable],
        run: str,
        alone: bool,
        agree: Mapping[str, Any] | None = None,
        data_dir: str | os.PathLike[str] | None = None,
    ) -> Peer:
        """Attach to the daemon, and print a note if the job is not what the app expects.

        `rounds` is the number of rounds that the app expects, or 0 for any number. `weighted` is
        true if it expects an average weighted by the numbers of examples. `fit_job` adapts the
        template to the app; it is not related to the client's `fit`. See `gossipd.attach` for the
        other arguments and the errors.
        """
        peer = attach(
            self.parameters.exchanged,
            found_samples=self._samples,
            evaluate=self._evaluate,
            agree=agree,
            data_dir=data_dir,
            alone=alone,
            in_trainer=True,
            has_trained=self._starts_from_fit,
            whole_turns=True,
            run=run,
            fit_job=fit_job,
            correction=self._correction,
        )
        if weighted and not alone:
            check_weighting(locate(data_dir=data_dir))
        if rounds and peer.rounds and peer.rounds != rounds:
            say(f"the job has {peer.rounds} rounds, not the {rounds} of this script")
        return peer

    def fit(self, peer: Peer, round: int) -> None:
        """Train one round, and wait for the averaging. Afterwards `parameters` has the start of the
        next round.
        """
        self._round = round
        result = self._early_fit
        self._early_fit = None
        # The early fit counts only as round 1, and only if the network starts from the parameters
        # on which the early fit began. Otherwise it is dropped, and the client fits again.
        if result is not None and (round > 1 or not self.parameters.are(self._first)):
            self._on_dropped_fit()
            result = None
        if result is None:
            with signs_of_work(peer):
                result = self._call_fit(self.parameters.for_client(), round)
        if result.count:  # of examples
            self.parameters.take(result.arrays)
        _end_round(peer, result.count, self._calls.figures(result.metrics))

    def _call_fit(self, arrays: Named, round: int) -> Result:
        if self._correction is None:
            return self._calls.fit(arrays, round)
        return self._correction.around(lambda: self._calls.fit(arrays, round), arrays)

    def _evaluate(self) -> dict[str, float]:
        """Let the client evaluate the current parameters. Returns its metrics with their number of
        examples, or {} without examples. Before the first fit, the client is told round 1.
        """
        result = self._calls.evaluate(self.parameters.for_client(), max(1, self._round))
        if not result.count:
            return {}
        return CountedMetrics(self._calls.figures(result.metrics), result.count)


def rounds_of(peer: Peer, *, rounds_alone: int) -> Iterator[int]:
    """Yield the number of each round in which the client has to fit. A peer that trains alone has
    `rounds_alone` rounds, or USUAL_ROUNDS if that is 0.
    """
    if not peer.is_in_job and not peer.finished:  # it trains alone
        yield from range(1, (rounds_alone or USUAL_ROUNDS) + 1)
        return
    # The caller's `Training.fit` advances `peer.round` between two iterations.
    while not peer.finished:
        yield peer.round


@contextlib.contextmanager
def signs_of_work(peer: Peer) -> Iterator[None]:
    """Report activity to the neighbours during the block, as long as this process uses the CPU.

    A fit may take longer than other peers wait for a step. A process that hangs uses no CPU, and so
    reports nothing.
    """
    is_done = threading.Event()

    def watch() -> None:
        used_s = time.process_time()
        while not is_done.wait(SIGN_S):
            before_s = used_s
            used_s = time.process_time()
            if used_s - before_s > MIN_BUSY_FRACTION * SIGN_S:
                peer.tell_of_work()

    thread = threading.Thread(target=watch, name="gossipd", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


def _end_round(peer: Peer, count: int, figures: dict[str, float]) -> None:
    """Report a fit's metrics and its `count` of examples, and block until the next turn begins."""
    loss = figures.pop("loss", None)
    if "accuracy" in figures:  # "accuracy" is reserved for the evaluation on held-out records
        figures["train_accuracy"] = figures.pop("accuracy")
    peer.report(**figures)
    peer.end_turn(loss=loss, samples=count)
