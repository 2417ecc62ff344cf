"""Learning on one peer: data, models, training, mixing, checkpoints, and the worker process.

It knows neither the network nor Trio. `job`, `metadata`, `programs`, `protocol`, `questions`,
`sandbox` and `schema` are free of torch, because the daemon process imports them; everything else
may use torch.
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
