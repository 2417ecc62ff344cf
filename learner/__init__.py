"""Learning on one peer: data, models, training, mixing, checkpoints, and the learner process.

Start reading at `worker`, and then at `learner` and `session`. This package knows neither the
network nor Trio. `job`, `metadata`, `programs`, `protocol`, `questions`, `sandbox` and `schema` are
free of torch, because the daemon imports them; everything else may use torch.

The daemon sends the learner commands (`protocol`). Other work that needs PyTorch is a *question*
(`questions`), which a child process answers (`programs`).
"""

import importlib
from types import ModuleType

# Programs import these modules by their old names: `from learner import models`.
_OLD_NAMES = {
    "alone": "learner.lab.alone",
    "models": "learner.model.networks",
    "vision": "learner.imports",
}


def __getattr__(name: str) -> ModuleType:
    if name not in _OLD_NAMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return importlib.import_module(_OLD_NAMES[name])
