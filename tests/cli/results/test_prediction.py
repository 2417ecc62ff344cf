import csv

import numpy as np
import pytest
import torch
from safetensors.torch import save_file

from cli.results.prediction import about, answers, write_csv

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
    assert lines[0].split() == ["RECORD", "PATIENT", "ANSWER", "PROBABILITY", "RIGHT"]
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
