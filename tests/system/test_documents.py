"""README.md and docs/*.md as their readers meet them: what they show can be done."""

import itertools
import re
import shlex
import subprocess
import sys

import pytest

from tests.system.documents import PAGES, ROOT, follow, mentioned, steps

TEXTS = {name: path.read_text("utf-8") for name, path in PAGES.items()}
# These describe no task with a command of their own.
WITHOUT_EXAMPLE = {"index.md", "glossary.md", "architecture.md", "measurements.md", "protocol.md"}

pytestmark = pytest.mark.long


@pytest.mark.xdist_group("documents")  # their daemons may take the default port
@pytest.mark.usefixtures("short_drafts")
@pytest.mark.parametrize("name", [name for name, text in TEXTS.items() if steps(text)])
def test_every_command_of_a_document_can_be_run(name, tmp_path_factory):
    assert follow(TEXTS[name], tmp_path_factory.mktemp("r"), is_short=True)


@pytest.mark.parametrize("name", sorted(TEXTS.keys() - WITHOUT_EXAMPLE))
def test_each_page_begins_with_an_example_and_its_output(name):
    opening = "".join(TEXTS[name].split("\n## ")[:3])
    assert re.search(r"^\$ .*\n(?!\$ |```)", opening, re.MULTILINE)


def source_of(words):
    """The file that `python WORDS` runs."""
    if words[0] != "-m":
        return ROOT / words[0]
    path = ROOT.joinpath(*words[1].split("."))
    return path / "__main__.py" if path.is_dir() else path.with_suffix(".py")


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
