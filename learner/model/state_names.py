"""Find a model's tensors in a file that has them under other names.

A file has no types, so here the text of a name must do: `module.` and others come from wrappers
around the model that was saved (DistributedDataParallel, torch.compile).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from gossipd.script.names import WRAPPERS, compared_name

# opacus and Lightning Fabric have wrappers, too.
PREFIXES = (*WRAPPERS, "_module.", "_forward_module.")
# How many models an AveragedModel has seen. It is no tensor of the model.
COUNTER = "n_averaged"


def names_in_file(found: Collection[str], wanted: Collection[str]) -> dict[str, str]:
    """The name in the file for each wanted tensor that it has."""
    best: dict[str, str] = {}
    for known in _readings(found, wanted):
        names = {name: known[name] for name in wanted if name in known}
        if len(names) > len(best) or not best:
            best = names
        if len(best) == len(wanted):
            break
    return best


def _readings(found: Collection[str], wanted: Collection[str]) -> Iterator[Mapping[str, str]]:
    """Names in the file by what they may mean, the most literal reading first."""
    known = {name: name for name in found if name != COUNTER}
    yield known
    while prefix := next((p for p in PREFIXES if all(n.startswith(p) for n in known)), None):
        if not known:
            return
        known = {name.removeprefix(prefix): there for name, there in known.items()}
        yield known
    # Wrapped layers inside the model, and exports of scripts with earlier releases.
    short = {compared_name(name): name for name in found}
    own = {compared_name(name) for name in wanted}
    if len(short) == len(found) and len(own) == len(wanted):
        yield {name: short[compared_name(name)] for name in wanted if compared_name(name) in short}
