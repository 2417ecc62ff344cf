"""Tune train.py with Optuna, at the founder: python sweep.py TRIALS [the script's arguments]

The trials are kept in sweep.db, so the same command goes on after an interruption.
"""

import json
import subprocess
import sys
from pathlib import Path

import optuna
from optuna.trial import TrialState

TRIALS = int(sys.argv[1])
TRAIN = [Path(__file__).with_name("train.py"), *sys.argv[2:]]
MAX_FAILURES = 3  # in a row


class NoResult(Exception):
    """A trial has no score that can be compared with the others."""


def objective(trial: optuna.Trial) -> float:
    """Train once with all owners, and return the final model's validation loss."""
    values = {
        "lr": trial.suggest_float("lr", 1e-3, 1.0, log=True),
        "weight_decay": trial.suggest_float("weight_decay", 1e-6, 1e-2, log=True),
    }
    flags = [f"--set={key}={value}" for key, value in values.items()]
    if subprocess.run(["gossipd", "run", *flags, *TRAIN], check=False).returncode:
        raise NoResult("the script has failed")
    runs = json.loads(subprocess.check_output(["gossipctl", "job", "runs", "--json"]))["runs"]
    run = next(run for run in runs if values.items() <= run.get("config", {}).items())
    if run["state"] != "finished" or not run["is_complete"]:
        raise NoResult(f"the run is no result of all owners: {run['missing'] or run['state']}")
    if "validation_loss" not in run["metrics"]:
        raise NoResult("the run has no validation loss")
    return run["metrics"]["validation_loss"]


study = optuna.create_study(
    study_name="sweep", storage="sqlite:///sweep.db", direction="minimize", load_if_exists=True
)
for interrupted in study.get_trials(states=[TrialState.RUNNING]):
    study.tell(interrupted.number, state=TrialState.FAIL)
    study.enqueue_trial(interrupted.params)  # gossipd continues its run

failures = 0
while len(study.get_trials(states=[TrialState.COMPLETE])) < TRIALS:
    trial = study.ask()
    try:
        study.tell(trial, objective(trial))
        failures = 0
    except NoResult as error:
        study.tell(trial, state=TrialState.FAIL)
        print(f"trial {trial.number} is skipped: {error}")
        failures += 1
        if failures == MAX_FAILURES:
            sys.exit(f"{failures} trials in a row have no result; mend that, and start again")
print(f"best: {study.best_params}, with a validation loss of {study.best_value:.4f}")
