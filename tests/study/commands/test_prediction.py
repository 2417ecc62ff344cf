import csv
import io
import json
import sys
from argparse import Namespace

import numpy as np
import pytest
import torch
from safetensors.torch import save_file

from cli import gossipctl
from gossipd.client import ControlError
from gossipd_study.commands.answer_file import as_text, write_csv
from gossipd_study.commands.model_code import chosen_network
from gossipd_study.commands.prediction import device_for
from gossipd_study.commands.prediction_text import about, answers
from learner.job.brought_code import code_hash
from learner.sandbox.confinement import not_prevented

ROW = {"record": "line 2", "kept": {"patient": "=cmd()"}, "answer": "größer", "right": "kleiner",
       "values": {"größer": 0.75, "kleiner": 0.25}}  # fmt: skip
FOUND = {
    "target": "class",
    "rows": [ROW, ROW | {"right": None}],
    "notes": ["line 4: there is nothing that the model can read"],
    "figures": [{"name": "", "accuracy": 0.0, "records": 1}],
    "units": {},
}


def test_answers_are_a_table_with_what_could_not_be_read_and_how_good_they_are():
    lines = answers(FOUND).split("\n")
    assert lines[0].split() == ["RECORD", "PATIENT", "ANSWER", "PROBABILITY", "OBSERVED"]
    assert lines[1].split() == ["line", "2", "=cmd()", "größer", "75.0", "%", "kleiner"]
    assert "line 4: there is nothing that the model can read" in lines
    assert "0.0 % of 1 answers are right" in lines
    assert "trained on some of these records" in lines[-1]
    assert "trained on" not in answers(FOUND | {"figures": []})


def test_more_records_than_fit_on_a_screen_are_in_a_file():
    text = answers(FOUND | {"rows": [ROW] * 60})
    assert text.count("line 2") == 50
    assert "… and 10 more; --output FILE writes them all" in text


def test_numbers_have_their_unit():
    row = ROW | {"answer": None, "values": {"weight": 71.25}, "right": {"weight": 70.0}}
    found = FOUND | {
        "target": "value", "rows": [row], "units": {"weight": "kg"},
        "figures": [{"name": "weight", "error": 1.25, "records": 1}],
    }  # fmt: skip
    text = answers(found)
    assert "weight (kg)" in text
    assert "weight: 1.25 kg from the right number on average (1)" in text


def test_a_spreadsheet_shows_text_as_text(tmp_path):
    write_csv(FOUND, tmp_path / "a.csv")
    raw = (tmp_path / "a.csv").read_bytes()
    assert raw.startswith("\ufeff".encode())  # without it, Excel does not show umlauts
    head, first, second = csv.reader(raw.decode("utf-8-sig").splitlines())
    assert head == ["record", "patient", "answer", "probability of größer",
                    "probability of kleiner", "right answer"]  # fmt: skip
    assert first == ["line 2", "'=cmd()", "größer", "0.75", "0.25", "kleiner"]
    assert second[-1] == ""


def test_an_id_with_a_sign_is_no_formula():
    assert [*map(as_text, ["-071", "+49", "-1+1"])] == ["-071", "+49", "'-1+1"]


def test_a_file_of_an_earlier_version_says_what_it_knows():
    old = {"model": {"name": "mlp", "options": {}}, "shape": [3], "classes": ["a", "b"]}
    assert about(old).split("\n") == ["model    mlp", "classes  a, b", "input    3"]


def test_predict_needs_neither_a_daemon_nor_python(ctl, tmp_path):
    facts = '{"model":{"name":"linear","options":{}},"target":"class","shape":[2],"outputs":2}'
    weights = {"1.weight": torch.tensor([[1.0, 0], [0, 1]]), "1.bias": torch.zeros(2)}
    save_file(weights, tmp_path / "a.safetensors", {"gossipd.inputs": facts})
    np.savez(tmp_path / "x.npz", x=[[9.0, 0], [0, 9]], y=[0, 0])
    file, output = tmp_path / "a.safetensors", tmp_path / "out.csv"
    code, out, err = ctl("predict", file, tmp_path / "x.npz", "--output", output)
    assert (code, err) == (0, "")
    assert "50.0 % of 2 answers are right" in out
    assert len(output.read_text().split()) > 3


@pytest.mark.parametrize("name", ["none.safetensors", "text.safetensors"])
def test_a_file_that_is_no_model_is_an_error_in_words(ctl, tmp_path, name):
    (tmp_path / "text.safetensors").write_text("hello")
    code, _, err = ctl("predict", tmp_path / name, "x.csv")
    assert code == 1
    assert err.startswith("gossipctl: ")
    assert "Traceback" not in err
    assert name in err


def test_the_file_of_answers_has_no_escape_sequences(tmp_path):
    kept = {"note\x1b[2J": "a\x9b1m\rb\nc\td", "name": "می\u200cشود"}
    write_csv(FOUND | {"rows": [ROW | {"kept": kept, "record": "\udcff.png"}]}, tmp_path / "a.csv")
    with (tmp_path / "a.csv").open(encoding="utf-8-sig", newline="") as file:
        head, row = csv.reader(file)
    assert head[1] == r"note\x1b[2J"
    assert row[:3] == [r"\udcff.png", "a\\x9b1m\\rb\nc\td", kept["name"]]


NET = """
import pathlib, torch

def build(shape, classes):
    print("a network may print")
    try:
        pathlib.Path("copy").write_text(pathlib.Path("diary").read_text())
    except PermissionError:
        pass
    return torch.nn.Linear(2, classes)
"""


@pytest.fixture
def with_code(tmp_path, environment):
    """with_code(text) writes a model file with this code, beside records and a diary."""
    environment.chdir(tmp_path)
    np.savez("x.npz", x=[[9.0, 0]], y=[0])
    (tmp_path / "diary").write_text("made up")

    def write(text):
        model = {"name": "net.py:build", "options": {}}
        facts = {"model": model, "target": "class", "shape": [2], "outputs": 2}
        facts["job"] = {"model": model | {"code": text}}
        weights = {"weight": torch.eye(2), "bias": torch.zeros(2)}
        save_file(weights, "a.safetensors", {"gossipd.inputs": json.dumps(facts)})

    write(NET)
    return write


def network(*more):
    given = ["predict", "a.safetensors", "x.npz", *more]
    return chosen_network(gossipctl.parser(given).parse_args(given))


@pytest.mark.parametrize("more", [(), ("--network", "net.py:build"), ("--code", "0" * 16)])
@pytest.mark.posix("without a sandbox, the code is refused")
def test_code_in_a_model_file_is_shown_instead_of_run(ctl, with_code, more):
    code, out, err = ctl("predict", "a.safetensors", "x.npz", *more)
    assert code != 0
    assert out == ""
    assert "return torch.nn.Linear(2, classes)" in err
    assert f"add: --code {code_hash(NET)[:16]}" in err


@pytest.mark.parametrize("said", ["y\n", "n\n", "\n", ""])
@pytest.mark.posix("without a sandbox, the code is refused")
def test_the_owner_is_asked_at_a_terminal(with_code, environment, said):
    for name, text in (("stdin", said), ("stderr", "")):
        environment.setattr(sys, name, terminal := io.StringIO(text))
        terminal.isatty = lambda: True
    if said == "y\n":
        assert network().text == NET
    else:
        with pytest.raises(ControlError, match="not approved"):
            network()
    assert "Run this code?" in sys.stderr.getvalue()


@pytest.mark.posix("without a sandbox, the code is refused")
def test_a_short_hash_approves_nothing(with_code):
    with pytest.raises(ControlError, match="--code"):
        network("--code", code_hash(NET)[:2])


def test_code_with_hidden_characters_is_not_offered(with_code):
    with_code(text := f"{NET}# \x1b[1A\x1b[2K")
    with pytest.raises(ControlError, match="would not see"):
        network("--code", code_hash(text))


@pytest.mark.posix("without a sandbox, the code is refused")
def test_a_file_of_the_owner_needs_no_approval_and_only_a_copy_is_confined(with_code, tmp_path):
    (tmp_path / "net.py").write_bytes(NET.replace("\n", "\r\n").encode())
    assert str(tmp_path / "x.npz") in network("--network", "net.py:build").reach.read
    (tmp_path / "net.py").write_text("build = None")
    own = network("--network", "net.py:build")
    assert (own.text, own.reach) == ("build = None", None)
    assert network("--network", "mine.nets:build").reach is None
    with pytest.raises(ControlError, match=r"there is no other\.py here"):
        network("--network", "other.py:build")


@pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes")
def test_approved_code_answers_but_does_not_reach_other_files(ctl, with_code, tmp_path):
    given = ("predict", "a.safetensors", "x.npz", "--output", "answers.csv")
    code, out, err = ctl(*given, "--code", code_hash(NET)[:16])
    assert (code, err) == (0, "")
    assert "100.0 % of 1 answers are right" in out
    assert (tmp_path / "answers.csv").exists()
    assert not (tmp_path / "copy").exists()
    (tmp_path / "mine.py").write_text(f"{NET}# with the owner's rights")
    assert ctl(*given, "--network", "mine.py:build")[0] == 0
    assert (tmp_path / "copy").exists()


@pytest.mark.parametrize("replaced", ["model", "records.csv"])
@pytest.mark.posix("links need special rights on Windows")
def test_the_answers_replace_neither_the_records_nor_the_model(ctl, tmp_path, replaced):
    for name in ("model", "records.csv"):
        (tmp_path / name).write_text("mine")
    (tmp_path / "link").symlink_to(replaced)
    inputs = tmp_path / "model", tmp_path / "records.csv"
    code, _, err = ctl("predict", *inputs, "--output", tmp_path / "link")
    assert (code, "--output would replace" in err) == (2, True)
    assert (tmp_path / replaced).read_text() == "mine"


def test_of_two_classes_the_risk_of_the_event_is_shown_with_labels():
    row = ROW | {"kept": {}, "answer": "1", "values": {"1": 0.9, "2": 0.1}, "right": "2"}
    found = FOUND | {"rows": [row], "event": "2", "labels": {"1": "alive", "2": "dead"}}
    head, line = (" ".join(one.split()) for one in answers(found).split("\n")[:2])
    assert head == "RECORD ANSWER RISK OF 2 (dead) OBSERVED"
    assert line == "line 2 1 (alive) 10.0 % 2 (dead)"


def test_observed_labels_are_named():
    row = ROW | {"answer": None, "values": {"a": 0.9, "b": 0.1}, "right": {"a": -1.0, "b": 1.0}}
    assert answers(FOUND | {"target": "labels", "rows": [row]}).split("\n")[1].endswith("%  b")


@pytest.mark.parametrize(("flag", "expected"), [("auto", "cuda:1"), ("cpu", "cpu")])
def test_the_flag_overrides_the_device_of_the_configuration(tmp_path, flag, expected):
    config = tmp_path / "gossipd.toml"
    config.write_text('[learner]\ndevice = "cuda:1"\n')
    assert device_for(Namespace(device=flag, config=config, data_dir=tmp_path)) == expected
