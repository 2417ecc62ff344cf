"""README.md and the manual as their readers meet them: what they show can be done."""

import itertools
import re
import shlex
import subprocess
import sys

import pytest

from gossipd import manual
from tests.system.documents import (
    DOCUMENTS,
    NOT_HERE,
    PAGES,
    ROOT,
    follow,
    mentioned,
    steps,
    text_of,
)

TEXTS = {name: path.read_text("utf-8") for name, path in PAGES.items()}
REFERENCE = {f"{name}.md" for name in manual.contents()["Reference"]}
MEASUREMENTS = {f"{name}.md" for name in manual.contents()["Measurements"]}
# These describe no task with a command that prints something.
WITHOUT_EXAMPLE = REFERENCE | MEASUREMENTS | {"operation/installing.md", "guide/speed.md"}
FOLLOWED_ELSEWHERE = {"no-code/table-on-several-machines.md"}  # by test_start_page.py


def documents_to_follow():
    for document in DOCUMENTS:
        has_steps = any(not step.startswith(NOT_HERE) for step in steps(text_of(document)))
        if has_steps and document not in FOLLOWED_ELSEWHERE:
            yield pytest.param(document, marks=[pytest.mark.gate] if document == "guide" else [])


@pytest.mark.xdist_group("documents")  # their daemons may take the default port
@pytest.mark.usefixtures("short_drafts")
@pytest.mark.parametrize("document", list(documents_to_follow()))
def test_every_command_of_a_document_can_be_run(document, tmp_path_factory):
    assert follow(text_of(document), tmp_path_factory.mktemp("r"), is_short=True)


@pytest.mark.parametrize("name", sorted(TEXTS.keys() - WITHOUT_EXAMPLE))
def test_each_page_begins_with_an_example_and_its_output(name):
    sections = 4 if name == "guide/one-machine.md" else 3  # which has the installation first
    opening = "".join(TEXTS[name].split("\n## ")[:sections])
    assert re.search(r"^\$ .*\n(?!\$ |```)", opening, re.MULTILINE)


def source_of(words):
    """The file that `python WORDS` runs."""
    if words[0] != "-m":
        return ROOT / words[0]
    path = ROOT.joinpath(*words[1].split("."))
    return path / "__main__.py" if path.is_dir() else path.with_suffix(".py")


@pytest.mark.cold
@pytest.mark.parametrize("command", sorted({c for text in TEXTS.values() for c in mentioned(text)}))
def test_every_command_in_a_sentence_exists_with_its_options(command):
    """Many of them run for minutes: they are only asked for their help, and programs that load
    PyTorch first are read."""
    program, *words = shlex.split(command)
    if program == "python":
        text = source_of(words).read_text()
        assert [word for word in words if word.startswith("--") and f'"{word}"' not in text] == []
        return
    names = itertools.takewhile(re.compile(r"-m$|[a-z][\w-]*$").match, words)
    done = subprocess.run(
        [sys.executable, "-m", f"cli.{program}", *names, "--help"],
        cwd=ROOT, capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    for option in re.findall(r"(?<!\S)--[\w-]+", command):
        assert option in done.stdout
