"""Two habits that no linter checks: plain conditions, and messages that the page can show."""

import ast
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.gate

ROOT = Path(__file__).parents[1]
PACKAGES = ("cli", "daemon", "gossipd", "gossipd_study", "learner", "overlay")
CONDITION_NAME = re.compile(r"(bool|any|all|(is|has|may|can|was)_\w+)$")
COMMAND = re.compile(r"gossipctl\b|gossipd (init|start|data|manual)\b|(?<![\w-])--[a-z]{3}|\[data")


def is_text(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def is_condition(node):
    if isinstance(node, ast.UnaryOp):
        return isinstance(node.op, ast.Not)
    if isinstance(node, ast.Compare | ast.BoolOp):
        return True
    named = node.func if isinstance(node, ast.Call) else node
    return bool(CONDITION_NAME.match(ast.unparse(named).rpartition(".")[2]))


def is_multiplied_by_condition(node):
    match node:
        case ast.BinOp(op=ast.Mult(), right=ast.Call(func=ast.Name(id="bool"))):
            return True
        case ast.BinOp(op=ast.Mult(), left=left, right=right):
            is_sequence = is_text(left) or isinstance(left, ast.JoinedStr | ast.List | ast.Tuple)
            return is_sequence and is_condition(right)
    return False


def shows_command_on_page(node):
    """Only texts that are written in the call itself are seen."""
    if not isinstance(node, ast.Call):
        return False
    shown = [keyword.value for keyword in node.keywords if keyword.arg == "page"]
    if isinstance(node.func, ast.Name) and node.func.id == "Message":
        shown += node.args[1:] if shown else node.args
    literals = [text for text in shown if is_text(text) or isinstance(text, ast.JoinedStr)]
    parts = [part.value for text in literals for part in ast.walk(text) if is_text(part)]
    return any(map(COMMAND.search, parts))


def offences(source):
    return [
        (node.lineno, check.__name__)
        for node in ast.walk(ast.parse(source))
        for check in (is_multiplied_by_condition, shows_command_on_page)
        if check(node)
    ]


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("'s' * (count != 1) + TEXT * bool(sites) + [note] * self.is_rough", 3),
        ("[0] * count + weights * (shares > 0)", 0),
        ("Message('no job', f'run gossipctl job submit {file}')", 1),
        ("Message('--time is wrong', Remedy('give --since', page='choose it'), page='wrong')", 0),
    ],
)
def test_the_checks_tell_offences_from_ordinary_code(source, count):
    assert len(offences(source)) == count


@pytest.mark.parametrize("package", PACKAGES)
def test_the_source_has_no_offence(package):
    places = [
        f"{path.relative_to(ROOT)}:{line} {check}"
        for path in sorted((ROOT / package).rglob("*.py"))
        for line, check in offences(path.read_text())
    ]
    assert places == []
