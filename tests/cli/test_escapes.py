"""Text from files does not control the terminal of a gossipd command."""

import csv
import io
import json
import sys
import tomllib

import pytest

from cli import gossipd
from cli.local.run import Line
from gossipd.printable import escape_output, escaping
from learner.drafts import __main__ as data

HOSTILE = "\x1b[31m\x9b2J\u202e"
SHOWN = r"\x1b[31m\x9b2J\u202e"


def harmless(text):
    return text.replace("\n", "").isprintable()


@pytest.fixture
def look(monkeypatch, capsys):
    """The program behind `data check` and `init`, in this process: its exit code and outputs."""

    def run(**asked):
        monkeypatch.setattr(sys, "stdin", io.StringIO(json.dumps({"own": {}, "job": "", **asked})))
        return data.main(), *capsys.readouterr()

    return run


@pytest.fixture
def table(tmp_path):
    path = tmp_path / "ward.csv"
    with path.open("w", newline="", encoding="utf-8") as file:
        rows = [[n % 7, ("a\nfits the job", f"b{HOSTILE}")[n % 2], n % 2] for n in range(60)]
        csv.writer(file).writerows([[f"age{HOSTILE}", "unit", "outcome"], *rows])
    return f"csv:{path}"


def test_names_and_cells_are_shown_escaped_and_make_no_line(look, table):
    code, out, _ = look(do="check", source=table)
    assert (code, harmless(out), out.count(SHOWN), out.count("\n")) == (0, True, 2, 4)


def test_an_error_of_a_draft_is_escaped_and_the_drafted_job_has_no_control_characters(look, table):
    draft = {"do": "draft", "source": table, "kind": "", "owners": 2}
    code, _, err = look(**draft, predict=[])
    assert (code, harmless(err), SHOWN in err) == (1, True, True)
    code, out, _ = look(**draft, predict=["outcome"])
    assert "age[31m2J" in tomllib.loads(out)["data"]["columns"]


def test_names_of_folders_and_pictures_are_escaped(look, tmp_path):
    (tmp_path / HOSTILE).mkdir()
    (tmp_path / HOSTILE / f"{HOSTILE}.png").write_text("no picture")
    _, out, err = look(do="check", source=f"folder:{tmp_path}")
    assert (harmless(out + err), SHOWN in out + err) == (True, True)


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
    Line(shown=True).show(HOSTILE)
    assert capsys.readouterr().err == f"\r\x1b[K{SHOWN}"


def test_line_ends_tabs_and_all_scripts_pass():
    stream = io.StringIO()
    escaping(escaping(stream)).writelines(["a\tä 東\n", "b\r\\"])
    assert stream.getvalue() == "a\tä 東\nb\\r\\"
