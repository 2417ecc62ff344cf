"""Text from files does not control the terminal of a gossipd command."""

import csv
import io
import json
import subprocess
import sys
import tomllib

import pytest

from cli import gossipd
from cli.local.run import ProgressLine
from gossipd.printable import escape_output, escaping
from gossipd_study.commands.data import look, show_check
from gossipd_study.drafts.options import NO_BASE
from gossipd_study.questions import CheckData, DraftJob
from learner import programs

HOSTILE = "\x1b[31m\x9b2J\u202e"
SHOWN = r"\x1b[31m\x9b2J\u202e"


def harmless(text):
    return text.replace("\n", "").isprintable()


@pytest.fixture
def without_process(monkeypatch):
    """The program behind `data check` and `init`, in this process."""

    def run(command, *, input, **_):
        answer = programs.reply(programs.function_named(command[-1]), input)
        return subprocess.CompletedProcess(command, 0, answer)

    monkeypatch.setattr(programs.subprocess, "run", run)


@pytest.fixture
def table(tmp_path):
    path = tmp_path / "ward.csv"
    with path.open("w", newline="", encoding="utf-8") as file:
        rows = [[n % 7, ("a\nfits the job", f"b{HOSTILE}")[n % 2], n % 2] for n in range(60)]
        csv.writer(file).writerows([[f"age{HOSTILE}", "unit", "outcome"], *rows])
    return f"csv:{path}"


def test_names_and_cells_are_shown_escaped_and_make_no_line(without_process, table, capsys):
    code, out = show_check(CheckData(table)), capsys.readouterr().out
    assert (code, harmless(out), out.count(SHOWN), out.count("\n")) == (0, True, 2, 6)


def test_an_error_of_a_draft_is_escaped_and_the_drafted_job_has_no_control_characters(
    without_process, table, capsys
):
    text, err = look(DraftJob(table, [], "", 2, NO_BASE)), capsys.readouterr().err
    assert (text, harmless(err), SHOWN in err) == (None, True, True)
    text = look(DraftJob(table, ["outcome"], "", 2, NO_BASE)).text
    assert "age[31m2J" in tomllib.loads(text)["data"]["columns"]


def test_names_of_folders_and_pictures_are_escaped(without_process, tmp_path, capsys):
    name = HOSTILE
    shown = SHOWN
    if sys.platform == "win32":  # it allows no ESC in a name
        name = name.removeprefix("\x1b")
        shown = shown.removeprefix(r"\x1b")
    (tmp_path / name).mkdir()
    (tmp_path / name / f"{name}.png").write_text("no picture")
    show_check(CheckData(f"folder:{tmp_path}"))
    out, err = capsys.readouterr()
    assert (harmless(out + err), shown in out + err) == (True, True)


@pytest.mark.parametrize(
    "command",
    ["start --job {toml}", "start --config {toml}", "data check x.csv --job {toml}", "init {new}",
     "restore {new} --data-dir {new}", "backup copy.tar --data-dir {new}"],
)  # fmt: skip
def test_every_command_escapes_what_it_prints(environment, capsys, tmp_path, command):
    toml = tmp_path / "from a partner.toml"
    toml.write_text(f"{json.dumps(HOSTILE)} = 1\n")
    gossipd.main([word.format(toml=toml, new=tmp_path / HOSTILE) for word in command.split()])
    printed = "".join(capsys.readouterr())
    assert (harmless(printed), SHOWN in printed) == (True, True)


def test_a_progress_line_still_overwrites_itself(capsys):
    escape_output()
    ProgressLine(shown=True).show(HOSTILE)
    assert capsys.readouterr().err == f"\r\x1b[K{SHOWN}"


def test_line_ends_tabs_and_all_scripts_pass():
    stream = io.StringIO()
    escaping(escaping(stream)).writelines(["a\tä 東\n", "b\r\\"])
    assert stream.getvalue() == "a\tä 東\nb\\r\\"
