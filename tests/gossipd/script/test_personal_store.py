"""The files of a script's personal tensors."""

import numpy as np
import pytest
from safetensors.numpy import load_file

import gossipd
from gossipd.script.model.declarations import Declarations
from gossipd.script.personal.store import PersonalStore
from gossipd.script.personal.tensors import PersonalTensors
from gossipd.script.processes.ranks import Ranks
from learner.script.personal import take_over


@pytest.fixture
def stored_in(tmp_path):
    return tmp_path / "checkpoints" / "1-a" / "personal"


def attached(folder, value):
    """Return a script's personal array and its store."""
    model = {"w": np.zeros(1, np.float32), "scale": np.full((2, 1), value, np.float64)}
    store = PersonalStore(PersonalTensors(Declarations(model, personal="scale")), Ranks())
    store.on_attached(str(folder))
    return model["scale"], store


def trained(folder, value):
    scale, store = attached(folder, 0.0)
    scale[...] = value
    store.after_turn(is_last=False)
    return scale, store


def test_the_last_values_are_safetensors_and_come_back(stored_in):
    scale, store = trained(stored_in, 1 / 3)
    scale += 1
    store.on_left()
    assert load_file(stored_in / "last.safetensors")["scale"].tolist() == scale.tolist()
    assert attached(stored_in, 9.0)[0].tolist() == scale.tolist()


def test_a_script_that_attaches_again_keeps_its_newer_values(stored_in):
    scale, store = trained(stored_in, 1.0)
    scale += 1
    store.on_attached(str(stored_in))
    assert scale[0] == 2


def test_a_script_that_has_not_trained_stores_nothing_and_is_warned(stored_in, capsys):
    attached(stored_in, 5.0)[1].on_left()
    assert not stored_in.exists()
    assert "Do not save them over trained ones" in capsys.readouterr().err


def test_nan_does_not_replace_good_values(stored_in, capsys):
    scale, store = trained(stored_in, 1.0)
    scale[1] = np.nan
    store.on_left()
    assert "scale has NaN" in capsys.readouterr().err
    assert attached(stored_in, 0.0)[0].tolist() == [[1], [1]]


def test_a_failure_to_write_is_said_once(stored_in, capsys):
    stored_in.parent.parent.mkdir()
    stored_in.parent.touch()
    trained(stored_in, 1.0)[1].on_left()
    assert capsys.readouterr().err.count("Save them in your script") == 1


def test_a_script_is_told_if_its_daemon_names_no_folder(capsys):
    trained("", 1.0)[1].on_left()
    assert "Save them in your script" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda content: content[:-1], "it is damaged"),
        (lambda content: b"", "it is damaged"),
        (lambda content: content.replace(b': "1"', b': "2"'), "a later release"),
    ],
)
def test_a_file_that_cannot_be_read_stops_the_script(stored_in, change, reason):
    trained(stored_in, 1.0)
    file = stored_in / "last.safetensors"
    file.write_bytes(change(file.read_bytes()))
    with pytest.raises(gossipd.Refused, match=f"{reason}.*move that folder away"):
        attached(stored_in, 0.0)


@pytest.mark.parametrize(
    ("layout", "continues_training", "files"), [("a", True, 2), ("a", False, 1), ("b", True, 0)]
)
def test_a_run_takes_them_over_with_the_model(stored_in, layout, continues_training, files):
    _, store = trained(stored_in, 1.0)
    for key in ("3", "4 final"):
        store.add_candidate(key, {})
    store.keep_candidates(["4 final"])
    later = stored_in.parent.with_name("2-b")
    take_over(later, ((str(stored_in.parent), "a", continues_training),), layout)
    assert len([*later.glob("personal/*")]) == files
