"""Trains a whole Flower app at one peer, without a Flower server.

Every peer runs both halves of the app. The ServerApp's strategy writes the messages for the local
ClientApp, and gossipd's exchange replaces the strategy's aggregation.

Rules kept here:
- every peer runs the ServerApp up to its rounds, because the strategy writes the client's config;
- the server has its own random generators. `generators.swapped()` changes to the other side's;
- the server's evaluation, and its code after the rounds, run at every real peer. In a trial, they
  run only at the peer with the first part of the data, because all peers would write the same
  files. The laboratory shows no output, and skips the evaluation;
- a failure of the server's evaluation does not end the training, because some peers may lack the
  data for it;
- `scaffold` corrects the gradients only with `--correct`, because an app's rounds are whole epochs.
  With such long rounds, and a learning rate near the largest that FedAvg tolerates, a corrected
  model does not learn at all.
"""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Collection
from typing import Any

from gossipd.client import laboratory_folder
from gossipd.flower.calls import Calls
from gossipd.flower.clients import App, Config, Result
from gossipd.flower.correction import FitCorrection
from gossipd.flower.folder import AppFolder, shared_run_config
from gossipd.flower.generators import Generators, seed_simulated_client
from gossipd.flower.node_config import partition_config
from gossipd.flower.parameters import Named
from gossipd.flower.protections import Protections
from gossipd.flower.server import Outcome, ServerRun
from gossipd.flower.strategies import Strategy, left_out, private_wrapper
from gossipd.flower.training import Training, rounds_of, signs_of_work
from gossipd.parts import part
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.protocol import Refused
from gossipd.script.runs.config import declared_config
from gossipd.script.runs.run_length import JobTable, for_flower
from gossipd.script.terminal import say

# The name of the run if the app has no run config. `fit_job`, which sets the number of rounds, is
# applied only to a run that has a name or a config.
RUN_WITHOUT_CONFIG = "flower"
WHY_OFF = "a Flower app does that only with --correct after its folder"
# The remedy if the app raises a KeyError.
KEY_REMEDY = (
    "if the app reads {key} from its node config, write after the folder: --node-config {key}=VALUE"
)


class _SkipRestOfServerApp(BaseException):
    """Raised to skip the ServerApp's code after its rounds. It is no Exception, so the app's
    `except Exception` does not catch it.
    """


def run_app(
    folder: AppFolder, *, node_config: Config, waived: Collection[str], corrects: bool
) -> None:
    """Train the app in `folder` until the run is finished.

    - `node_config`: further values for the ClientApp's node config, besides this peer's partition;
    - `waived`: Flower's privacy protections that the owner agrees to train without. An app is
      refused if it needs one that is neither waived nor replaced by the job (`Protections`);
    - `corrects`: whether to correct the client's gradients. If false, the result equals FedAvg's.

    Raises NotRunning, Refused, or what the app raises."""
    run_config = shared_run_config(folder.run_config)
    protections = Protections(waived)
    with protections.replacing_secure_mods():
        client_app, generators = _load_client(folder)
        with generators.swapped():
            server_app = folder.load(folder.server_app)
    app = App(client_app, {**partition_config(), **node_config}, run_config)

    # `ServerRun` calls this in place of the strategy's rounds, and gives the ServerApp the outcome.
    def train(strategy: Strategy) -> Outcome:
        with generators.swapped():  # back to the client's
            outcome = _train(app, strategy, protections, generators, corrects=corrects)
        if not _is_first_part():
            say("the ServerApp's code after its rounds runs only at the owner of the first part")
            raise _SkipRestOfServerApp
        return outcome

    with contextlib.suppress(_SkipRestOfServerApp), generators.swapped():
        ServerRun(train, protections.note_secure_aggregation).run(server_app, run_config)


def _load_client(folder: AppFolder) -> tuple[Any, Generators]:
    """Import the ClientApp, and create the server's random generators. Their seeds derive from the
    client's generators, so the order matters.
    """
    if laboratory_folder() is None:
        # Import first, because the app may set a seed.
        client_app = folder.load(folder.client_app)
        return client_app, Generators()
    generators = Generators()  # the same at all owners, so that their first weights are equal
    seed_simulated_client(part()[0])
    return folder.load(folder.client_app), generators


def _train(
    app: App,
    strategy: Strategy,
    protections: Protections,
    generators: Generators,
    *,
    corrects: bool,
) -> Outcome:
    """Attach to the daemon, and train the client for the strategy's rounds."""
    if strategy.rounds < 1:
        raise Refused(f"the ServerApp asks for {strategy.rounds} rounds; set at least 1")
    # A script that trains alone sends nothing, and needs no protection.
    if not is_alone():
        protections.check_noise(private_wrapper(strategy.flower_strategy))
    for finding in left_out(strategy.flower_strategy):
        say(finding)

    def fit_job(job: JobTable) -> JobTable:
        """Adapt the job's settings to the strategy's rounds and to FedAvg's weighting."""
        # Refuse an app that needs secure aggregation before a run without it is submitted.
        if not job["privacy"].get("secure_aggregation"):
            protections.check_unmasked()
        return for_flower(job, rounds=strategy.rounds, weighted=True)

    client = _ServedClient(app, strategy, generators)
    # The strategy writes the configs, so `_ServedClient` ignores these.
    calls = Calls(client, config={}, evaluate_config={}, key_remedy=KEY_REMEDY)
    with generators.swapped():
        first = strategy.first()
    training = Training(
        calls,
        first or calls.first(),  # the initial parameters: the strategy's, or else the client's
        correction=None if is_alone() else FitCorrection(why_off="" if corrects else WHY_OFF),
        on_dropped_fit=app.clear_state,
    )
    peer = training.attach(
        rounds=strategy.rounds,
        weighted=True,
        fit_job=fit_job,
        run="" if declared_config().values else RUN_WITHOUT_CONFIG,
        alone=is_alone(),
    )
    with contextlib.closing(peer):
        # As in Flower, the server evaluates before the first round and after each round. If this
        # peer joins late, some rounds are done already.
        rounds_done = peer.rounds if peer.finished else max(0, peer.round - 1)
        with signs_of_work(peer):
            client.evaluate_at_server(training.parameters.for_client(), rounds_done)
        for round in rounds_of(peer, rounds_alone=strategy.rounds):
            if peer.sends_unmasked:
                protections.check_unmasked()
            training.fit(peer, round)
            with signs_of_work(peer):
                client.evaluate_at_server(training.parameters.for_client(), round)
    client.outcome.arrays = training.parameters.for_client()
    return client.outcome


class _ServedClient:
    """A `Client` whose messages come from a strategy. It keeps the metrics for the ServerApp."""

    def __init__(self, app: App, strategy: Strategy, generators: Generators) -> None:
        self.outcome = Outcome()
        self._app = app
        self._strategy = strategy
        self._as_server = generators.swapped
        self._evaluates_at_server = _is_first_part() and laboratory_folder() is None

    def first(self) -> Named:
        return self._app.first()

    def fit(self, arrays: Named, config: Config, round: int) -> Result:
        """Let the ClientApp answer the strategy's training message. Raises Refused."""
        with self._as_server():
            request = self._strategy.train_request(self._app, arrays, round)
        if request is None:
            raise Refused(
                f"the app's strategy lets no client train in round {round}; raise its fraction of"
                " clients above 0"
            )
        result = self._app.answer_fit(request, arrays, round, count_key=self._strategy.count_key)
        self.outcome.train_metrics[round] = result.metrics
        return result

    def evaluate(self, arrays: Named, config: Config, round: int) -> Result:
        """Like `fit`, for the client's evaluation. The result is empty if the strategy asks for no
        evaluation in this round.
        """
        with self._as_server():
            request = self._strategy.evaluate_request(self._app, arrays, round)
        if request is None:
            return Result({}, 0, {})
        result = self._app.answer_evaluate(request, round, count_key=self._strategy.count_key)
        if result.count:
            self.outcome.evaluate_metrics[round] = result.metrics
        return result

    def evaluate_at_server(self, arrays: Named, round: int) -> None:
        """Call the ServerApp's own evaluation, and print its metrics. They stay at this peer."""
        if not self._evaluates_at_server:
            return
        try:
            with self._as_server():
                metrics = self._strategy.evaluate(arrays, round)
        except Exception:
            say(traceback.format_exc().rstrip())
            say("the ServerApp's evaluation has failed (see above); training goes on without it")
            self._evaluates_at_server = False
            return
        if metrics:
            self.outcome.server_metrics[round] = metrics
            texts = [
                f"{name} {value:.4g}" if isinstance(value, float) else f"{name} {value}"
                for name, value in metrics.items()
            ]
            say(f"the ServerApp's evaluation after round {round}: {', '.join(texts)}")


def _is_first_part() -> bool:
    """Return whether this peer has the first part of the data, as every real peer does."""
    return part()[0] == 0
