"""Each field of `Progress` has one writing module, so a reader knows where its value comes from.

The syntax trees have no types. A write is recognised by the name of the object that it changes:
`….position.round = 1`, or `position.round = 1` after `position = ….position`.
"""

import ast
import dataclasses
import re
from collections import defaultdict
from pathlib import Path

from daemon.job.state import progress

ROOT = Path(progress.__file__).parents[3]
PARTS = {
    "progress": progress.Progress,
    "start": progress.Start,
    "model": progress.LoadedModel,
    "data": progress.LoadedData,
    "position": progress.Position,
    "results": progress.Results,
    "health": progress.Health,
    "stall": progress.Stall,
    "ending": progress.Ending,
    "checkpoint": progress.Checkpoint,
    "sums": progress.Sums,
}
FIELDS = {(name, field.name) for name, part in PARTS.items() for field in dataclasses.fields(part)}
MUTATORS = {"append", "clear", "extend", "insert", "pop", "remove", "setdefault", "update"}
# Parsing all files would take seconds, so only those with such a line are parsed.
MAY_WRITE = re.compile(
    rf"(?:{'|'.join(PARTS)})\.\w+(?:(?:\[.*\])?(?:, [\w., ]+)? \S?= |\.(?:{'|'.join(MUTATORS)})\()"
)


def changed_by(node):
    """Return the expression that a node assigns or changes in place, if it does."""
    match node:
        case ast.Attribute(ctx=ast.Store()):
            return node
        case ast.Subscript(ctx=ast.Store()):
            return node.value
        case ast.Call(func=ast.Attribute(value=value, attr=method)) if method in MUTATORS:
            return value
    return None


def written_fields(source):
    if not MAY_WRITE.search(source):
        return set()
    written = set()
    for node in ast.walk(ast.parse(source)):
        match changed_by(node):
            case ast.Attribute(value=ast.Attribute(attr=part) | ast.Name(id=part), attr=field):
                written.add((part.lstrip("_"), field))
    return written & FIELDS


def test_each_form_of_a_write_is_seen():
    sources = [
        "local.progress.results.metrics = {}",
        "self._results.metrics |= newest",
        "results.metrics, other.value = {}, 0",
        "results.metrics['loss'] = 1",
        "results.metrics.clear()",
    ]
    for source in sources:
        assert written_fields(source) == {("results", "metrics")}


def test_each_field_has_one_writing_module():
    writers = defaultdict(set)
    for package in ("daemon", "gossipd_study"):
        for path in (ROOT / package).rglob("*.py"):
            for field in written_fields(path.read_text(encoding="utf-8")):
                writers[field].add(path.relative_to(ROOT).as_posix())
    assert {field: paths for field, paths in writers.items() if len(paths) > 1} == {}
    assert writers["position", "round"] == {"daemon/job/round/counter.py"}
    assert writers["progress", "status"] == {"daemon/job/state/status_keeper.py"}
    assert ("position", "has_dropped_out") not in writers  # `Position` has methods for it
