"""The source names the encoding of every text file, since Windows' default is not UTF-8."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = ("cli", "daemon", "examples", "gossipd", "gossipd_study", "learner", "overlay")
# The position of the argument `encoding`.
ALWAYS_TEXT = {
    "read_text": 0,
    "write_text": 1,
    "TextIOWrapper": 1,
    "FileHandler": 2,
    "RotatingFileHandler": 4,
}
BINARY_BY_DEFAULT = ("TemporaryFile", "NamedTemporaryFile", "SpooledTemporaryFile")
CANDIDATE = re.compile(r"(open|d_text|e_text|Wrapper|Handler|File)\(|text=True")  # saves parsing


def uses_locale(call: ast.Call) -> bool:
    keywords = {keyword.arg: keyword.value for keyword in call.keywords}
    if "encoding" in keywords:
        return False
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
    if name in ALWAYS_TEXT:
        return len(call.args) <= ALWAYS_TEXT[name]
    if getattr(keywords.get("text"), "value", None) is True:
        return True
    if name not in ("open", "fdopen", *BINARY_BY_DEFAULT):
        return False
    if ast.unparse(call.func) == "tarfile.open":
        return False
    is_function = name == "fdopen" or ast.unparse(call.func) in ("open", "io.open")
    arguments = call.args[1:] if is_function else call.args
    mode = keywords.get("mode", arguments[0] if arguments else None)
    if mode is None:
        return name not in BINARY_BY_DEFAULT and (
            is_function or keywords.keys() <= {"newline", "errors"}
        )
    return isinstance(mode, ast.Constant) and bool(re.fullmatch("[rwaxt+]+", str(mode.value)))


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("path.read_text()", True),
        ("path.write_text(text)", True),
        ("open(path)", True),
        ("path.open(newline='')", True),
        ("os.fdopen(descriptor, 'w')", True),
        ("subprocess.run(command, text=True)", True),
        ("path.read_text('utf-8')", False),
        ("path.open('a', encoding='utf-8')", False),
        ("open(path, 'rb')", False),
        ("Image.open(path)", False),
    ],
)
def test_calls_that_use_the_locale_are_recognised(code, expected):
    assert uses_locale(ast.parse(code, mode="eval").body) is expected


def test_no_text_file_depends_on_the_locale():
    offences = []
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            source = path.read_text(encoding="utf-8")
            if CANDIDATE.search(source):
                for node in ast.walk(ast.parse(source)):
                    if isinstance(node, ast.Call) and uses_locale(node):
                        offences.append(f"{path.relative_to(ROOT).as_posix()}:{node.lineno}")
    assert offences == []
