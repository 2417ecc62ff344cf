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


def started(run, **arrays):
    """Attach a script whose personal arrays are these."""
    model = {"w": np.zeros(1, np.float32), **arrays}
    store = PersonalStore(PersonalTensors(Declarations(model, personal=[*arrays])), Ranks())
    store.on_attached(str(run / "personal"))
    return store


def test_another_training_takes_only_what_was_trained_and_fits(stored_in, capsys):
    first, later = stored_in.parent, stored_in.parent.with_name("2-b")
    hidden, head = np.zeros(2), np.zeros(2)
    store = started(first, hidden=hidden, head=head, weights=np.full(2, 0.5))
    hidden += 1
    head += 1
    store.after_turn(is_last=True)
    # A restart in which nothing changes must not turn trained values into constants.
    started(first, hidden=np.zeros(2), head=np.zeros(2), weights=np.zeros(2)).after_turn(
        is_last=True
    )
    take_over(later, ((str(first), "a", False),), "a")
    hidden, head, weights = np.zeros(2), np.zeros(3), np.full(2, 0.9)
    started(later, hidden=hidden, head=head, weights=weights)
    assert (hidden[0], head[0], weights[0]) == (1, 0, 0.9)
    assert "as the script has made them: head" in capsys.readouterr().err


def test_they_pass_through_a_run_that_has_not_trained(stored_in):
    trained(stored_in, 1.0)
    second, third = map(stored_in.parent.with_name, ("2-b", "3-c"))
    take_over(second, ((str(stored_in.parent), "a", False),), "a")
    take_over(third, ((str(second), "a", False),), "a")
    assert attached(third / "personal", 0.0)[0][0] == 1


def test_a_folder_that_was_moved_away_is_not_taken_over_again(stored_in, tmp_path):
    trained(stored_in, 1.0)
    later = stored_in.parent.with_name("2-b")
    earlier = ((str(stored_in.parent), "a", True),)
    take_over(later, earlier, "a")
    with pytest.raises(gossipd.Refused, match="move that folder away"):
        started(later, scale=np.zeros(3))
    (later / "personal").rename(tmp_path / "moved")
    take_over(later, earlier, "a")
    started(later, scale=np.zeros(3))
