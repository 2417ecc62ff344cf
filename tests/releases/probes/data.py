"""The tensors that a program makes of each case of a corpus, and the models after three rounds.

Arguments: the JSON file of the cases, and the version of the preparation for the jobs, or 0.
"""

import hashlib
import json
import sys
from pathlib import Path

import torch

from learner.errors import LearnerError
from learner.lab import run
from learner.schema import SchemaError

COMMIT, CASES, PREPARATION = sys.argv[1:]
if COMMIT == "0410fba":
    from learner.data import load
    from learner.job_file import job_from_table

    readers = None
else:
    from learner.data.dataset import load
    from learner.data.disk import readers
    from learner.job.reading import job_from_table


def described(values):
    if not isinstance(values, torch.Tensor):
        values = values.read(torch.arange(values.shape[0]), 1)
    digest = hashlib.sha256(values.contiguous().numpy().tobytes()).hexdigest()[:16]
    return f"{values.dtype} {list(values.shape)}, mean {values.double().mean():.4g}, {digest}"


def observed(data, on_disk=False):
    table = {
        "data": data | ({"preparation": int(PREPARATION)} if int(PREPARATION) else {}),
        "algorithm": "dpsgd",
        "model": {"name": "linear"},
        "optimizer": {"lr": 1e-4},
        "partition": {"parts": 2},
        "training": {"rounds": 3, "local_steps": 2, "batch_size": 4},
    }
    if readers is not None:
        readers.IN_MEMORY_BYTES = 0 if on_disk else 1 << 30
    elif on_disk:
        return {"refused": "all data are in memory"}
    try:
        job = job_from_table(table, source="job")
        loaded = load(job.data, "", "", job.seed)
    except (LearnerError, SchemaError) as error:
        return {"refused": str(error)}
    found = {name: described(getattr(loaded, name)) for name in ("x_train", "y_train", "x_test")}
    found |= {"y_test": described(loaded.y_test), "classes": [loaded.classes, *loaded.class_names]}
    if "workers" in data.get("options", {}):  # each load starts a process
        return found
    outcome = run(job)
    assert not outcome.error, outcome.error
    return found | {"models": outcome.models[:, :: 1 + outcome.models.shape[1] // 40].tolist()}


if __name__ == "__main__":  # a process that reads a Dataset imports this file
    OBSERVED = {
        name: observed(**case) for name, case in json.loads(Path(CASES).read_text()).items()
    }
