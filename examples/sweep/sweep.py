"""Tune train.py with Optuna, at the founder: python sweep.py TRIALS [the script's arguments]"""

import json
import subprocess
import sys
from pathlib import Path

import optuna

TRAIN = [Path(__file__).with_name("train.py"), *sys.argv[2:]]


def objective(trial: optuna.Trial) -> float:
    """Train once with all owners, and return the loss on the founder's validation records."""
    values = {
        "lr": trial.suggest_float("lr", 1e-3, 1.0, log=True),
        "weight_decay": trial.suggest_float("weight_decay", 1e-6, 1e-2, log=True),
    }
    flags = [f"--set={key}={value}" for key, value in values.items()]
    subprocess.run(["gossipd", "run", *flags, *TRAIN], check=True)
    runs = json.loads(subprocess.check_output(["gossipctl", "job", "runs", "--json"]))["runs"]
    run = next(run for run in runs if values.items() <= run.get("config", {}).items())
    if run["state"] != "finished":
        raise RuntimeError(f"the run is not a joint result: {run['state']}")
    return run["metrics"]["validation_loss"]


study = optuna.create_study(direction="minimize")
study.optimize(objective, n_trials=int(sys.argv[1]))
print(f"best: {study.best_params}, with a validation loss of {study.best_value:.4f}")
