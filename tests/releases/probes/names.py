"""What a program offers under dotted names, which are its arguments: of a class also its members,
of a function also its parameters. A name with `*` at the end stands for all of a module's own."""

import dataclasses
import importlib
import inspect
import sys

from learner import algorithms
from learner.job.reading import job_from_table
from learner.lab import build


def find(name):
    """What `from MODULE import NAME` gives, or a member of that."""
    parent, _, last = name.rpartition(".")
    try:
        module = importlib.import_module(parent)
    except ModuleNotFoundError:
        return getattr(find(parent), last)
    return getattr(module, last) if hasattr(module, last) else importlib.import_module(name)


def parameters(name, function):
    """Each one by its name, and those that can be given without it by their place, too."""
    for place, (key, one) in enumerate(inspect.signature(function).parameters.items()):
        if one.kind is one.POSITIONAL_OR_KEYWORD:
            yield f"{name}(argument {place})"
        if one.kind is one.KEYWORD_ONLY or one.default is not one.empty:
            yield f"{name}({key})"
        if one.default is not one.empty:
            yield f"{name}({key} is optional)"


def offered(name, thing, *, with_members=True):
    yield name
    if inspect.isfunction(thing) or inspect.ismethod(thing):
        yield from parameters(name, thing)
    elif with_members and not inspect.ismodule(thing) and not isinstance(thing, dict | tuple):
        fields = dataclasses.fields(thing) if dataclasses.is_dataclass(thing) else ()
        for key in {*dir(thing), *(field.name for field in fields)}:
            if not key.startswith("_") or (key in ("__init__", "__call__") and not fields):
                member = inspect.getattr_static(thing, key, None)
                yield from offered(f"{name}.{key}", member, with_members=False)


def named(name):
    if not name.endswith(".*"):
        yield from offered(name, find(name))
        return
    module = importlib.import_module(name[:-2])
    for key, thing in vars(module).items():
        is_own = getattr(thing, "__module__", module.__name__) == module.__name__
        if is_own and not key.startswith("_") and not inspect.ismodule(thing):
            yield from offered(f"{module.__name__}.{key}", thing)


def at_work():
    """All that an algorithm reaches through `self`."""
    algorithm = build(job_from_table({}, source="the default job")).peer_batches[0]
    yield from offered("self", algorithm)
    for key in ("trainer", "settings", "traits", "fragments"):
        yield from offered(f"self.{key}", getattr(algorithm, key))
    yield from offered("self.trainer.layout", algorithm.trainer.layout)
    for name, built_in in algorithms.ALGORITHMS.items():
        yield from offered(f"algorithm {name}", built_in)


OBSERVED = {}
for name in sys.argv[2:]:
    try:
        OBSERVED |= dict.fromkeys(at_work() if name == "self" else named(name), "offered")
    except (ImportError, AttributeError) as error:
        OBSERVED[name] = {"refused": str(error)}
