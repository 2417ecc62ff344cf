"""Matches a model's tensors with those in a file, whose names may have extra prefixes.

Prefixes such as `module.` come from wrappers around the model that was saved
(DistributedDataParallel, torch.compile). A file does not list these wrappers, so only the names
can show them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from gossipd.script.model.names import WRAPPERS, compared_name

# opacus and Lightning Fabric have wrappers, too.
PREFIXES = (*WRAPPERS, "_module.", "_forward_module.")
# The buffer in which torch's AveragedModel counts the averaged models. It is not a model tensor.
COUNTER = "n_averaged"


def names_in_file(stored: Collection[str], wanted: Collection[str]) -> dict[str, str]:
    """Map each `wanted` tensor name to its name among the `stored` names of a file. Tensors that
    the file lacks are left out. Of several ways to remove prefixes, the first one that finds the
    most tensors counts.
    """
    best: dict[str, str] = {}
    for known in _candidate_mappings(stored, wanted):
        names = {name: known[name] for name in wanted if name in known}
        if len(names) > len(best) or not best:
            best = names
        if len(best) == len(wanted):
            break
    return best


def _candidate_mappings(
    stored: Collection[str], wanted: Collection[str]
) -> Iterator[Mapping[str, str]]:
    """Yield mappings from a possible model name to the name in the file, the most literal first."""
    known = {name: name for name in stored if name != COUNTER}
    yield known
    # Remove one wrapper after the other, as long as all names begin with the same prefix.
    while prefix := next((p for p in PREFIXES if all(n.startswith(p) for n in known)), None):
        if not known:  # without names, every prefix would match for ever
            return
        known = {name.removeprefix(prefix): stored_name for name, stored_name in known.items()}
        yield known
    # Last, ignore prefixes anywhere in a name. That matches wrapped layers inside the model, and
    # scripts' models that earlier releases have exported.
    stored_by_short = {compared_name(name): name for name in stored}
    wanted_short = {compared_name(name) for name in wanted}
    # That is safe only if no two names become equal.
    if len(stored_by_short) == len(stored) and len(wanted_short) == len(wanted):
        yield {
            name: stored_by_short[compared_name(name)]
            for name in wanted
            if compared_name(name) in stored_by_short
        }
