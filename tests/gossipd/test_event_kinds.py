"""The declared events are those that the source emits, also where no other test comes."""

import ast
import functools
import re
from pathlib import Path
from typing import Annotated, get_args, get_origin

from daemon.events import LASTING
from gossipd.api.events import EVENTS, WARNINGS
from gossipd.api.schema import Schemas

ROOT = Path(__file__).parents[2]
KIND = re.compile(r"[a-z]+\.[a-z_]+")
EMITTER = re.compile(r"(.*\.)?_?(report|Report|events\.add)")


@functools.cache
def nodes():
    paths = [
        path
        for room in ("daemon", "gossipd_study", "overlay")
        for path in (ROOT / room).rglob("*.py")
        if "drafts" not in path.parts  # they run in a child process, and have a class Report
    ]
    texts = [text for text in map(Path.read_text, paths) if re.search("eport|events|kind", text)]
    return [node for text in texts for node in ast.walk(ast.parse(text))]


def emitting_calls():
    calls = [node for node in nodes() if isinstance(node, ast.Call) and node.args]
    return [call for call in calls if EMITTER.fullmatch(ast.unparse(call.func))]


def kinds_in(expression):
    constants = [node.value for node in ast.walk(expression) if isinstance(node, ast.Constant)]
    return {value for value in constants if KIND.fullmatch(str(value))}


def test_the_source_emits_exactly_the_declared_kinds():
    emitted = {"gap"}
    for call in emitting_calls():
        assert not isinstance(call.args[0], ast.JoinedStr | ast.BinOp), "write the kind in full"
        emitted |= kinds_in(call.args[0])
    for node in nodes():
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in ("kind", "_KINDS"):
            emitted |= kinds_in(node.value)
    assert emitted - {"http.response"} == EVENTS.keys()  # that is a kind of ASGI


def test_data_that_are_written_in_the_call_have_the_declared_keys():
    calls = [call for call in emitting_calls() if isinstance(call.args[-1], ast.Dict)]
    assert calls
    for call in calls:
        keys = call.args[-1].keys
        names = {key.value for key in keys if key is not None}
        for kind in kinds_in(call.args[0]):
            hint = EVENTS[kind]
            declared = get_args(hint)[0] if get_origin(hint) is Annotated else hint
            assert names <= declared.__annotations__.keys(), kind
            assert None in keys or names >= declared.__required_keys__, kind


def test_every_kind_has_a_schema():
    schemas = Schemas()
    assert all(schemas.of(hint) for hint in EVENTS.values())


def test_lasting_kinds_are_declared_warnings():
    assert set(LASTING) <= WARNINGS.keys()
