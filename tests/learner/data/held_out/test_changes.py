"""A run's data change. `ward.train` fails if a record that was trained on is held out."""

import numpy
import pytest
from PIL import Image

from gossipd.system.private import is_private
from learner.data import dataset
from learner.data.held_out import history
from learner.job.settings import Data


@pytest.mark.parametrize("preparation", [0, 3])
def test_a_growing_table_keeps_its_sides_and_the_change_is_told(ward, preparation):
    rows = ward.rows(300)
    first = ward.train(rows, preparation=preparation)
    turned = ward.train(rows[::-1], seed=5, preparation=preparation)
    assert (first.changed, turned.changed, turned.fingerprint) == ("", "", first.fingerprint)
    grown = ward.train(ward.rows(100) + rows, preparation=preparation)
    assert ward.held(first) < ward.held(grown)
    assert grown.changed.startswith("the data have changed (records: 100 more;")
    assert grown.notes == ()
    assert is_private(ward.run / history.FILE)


@pytest.mark.parametrize("column", ["a", "b"])
def test_a_column_that_is_corrected_in_all_rows_moves_no_record(ward, column):
    rows = ward.rows(300)
    first = ward.train(rows)
    after = ward.train([row | {column: row[column] + 1} for row in rows] + ward.rows(50))
    assert ward.held(first) < ward.held(after)
    assert "50 more, 300 corrected or replaced" in after.changed
    assert after.notes == ()


def test_records_that_cannot_be_recognised_are_trained_on(ward):
    rows = ward.rows(300)
    ward.train(rows)
    other = [row | {"a": row["a"] + 1, "b": row["b"] + 1} for row in rows[:60]]
    after = ward.train(other + rows[60:])
    assert ward.held(after)
    assert not ward.held(after) & set(range(60))


def test_the_owner_is_warned_if_only_such_records_can_be_held_out(ward):
    ward.train(ward.rows(200))
    rows = ward.rows(200)
    assert 25 < len(ward.train(rows).y_test) < 55
    assert "if they are the same records in another form" in ward.train(rows).notes[0]


def test_records_that_come_back_stay_in_training(ward):
    rows = ward.rows(200)
    ward.train(rows, holdout=0.05)
    ward.train(rows[:100], holdout=0.05)
    found = ward.train(rows, holdout=0.5)
    assert "held out, because the others may have been trained on" in found.notes[0]


def test_a_smaller_holdout_gives_records_to_training(ward):
    rows = ward.rows(300)
    first, second = ward.train(rows), ward.train(rows, holdout=0.1)
    assert len(second.y_test) == round(len(first.y_test) / 2)


@pytest.mark.parametrize("seed", range(3))
def test_no_sequence_of_small_changes_holds_out_a_trained_record(ward, seed):
    random, rows = numpy.random.default_rng(seed), ward.rows(40, events=0.1)
    for _ in range(12):
        rows = [rows[place] for place in random.permutation(len(rows))[random.integers(2) :]]
        rows[0] = rows[0] | {random.choice([*"abcde"]): random.normal()}
        rows[1] = rows[1] | {"died": "yes"}
        rows += [rows[2], *ward.rows(int(random.integers(8)))]
        assert len(ward.train(rows).y_test)


def test_new_rows_follow_their_patient_and_a_corrected_id_takes_its_patient_along(ward):
    ward.columns["id"] = {"kind": "group"}
    rows = [row | {"id": row["mark"] // 3} for row in ward.rows(150)]
    first = ward.held(ward.train(rows))
    more = [row | {"id": row["mark"] - 150} for row in ward.rows(50)]
    assert ward.held(ward.train(rows + more)) == first | {150 + mark // 3 for mark in first}
    rows[min(ward.trained)]["id"] = min(first) // 3
    assert min(first) not in ward.held(ward.train(rows + more))


@pytest.mark.parametrize("preparation", [0, 3])
def test_peers_that_share_data_train_on_the_same_records_whatever_they_did(ward, preparation):
    rows = ward.rows(200)
    ward.train(rows[:150], is_shared=True, preparation=preparation)
    old = ward.train(rows, is_shared=True, preparation=preparation)
    new = ward.load(rows, preparation=preparation)
    assert old.x_train.equal(new.x_train)
    assert (ward.held(old) == ward.held(new)) == (preparation == 3)
    assert ("are not used" in "".join(old.notes)) == (preparation == 0)


def test_another_process_finds_the_split_of_a_run_and_changes_nothing(ward):
    rows = ward.rows(100)
    first = ward.train(rows, preparation=0)
    stored = (ward.run / history.FILE).read_bytes()
    same = dataset.load(ward.data(rows, preparation=0), "", "", 0, run=ward.run)
    assert (same.fingerprint, same.changed) == (first.fingerprint, "")
    later = dataset.load(ward.data(rows + ward.rows(9), preparation=0), "", "", 0, run=ward.run)
    assert "9 more" in later.changed
    assert not ward.held(later) & ward.trained
    assert (ward.run / history.FILE).read_bytes() == stored


def test_pictures_are_recognised_when_renamed_moved_or_saved_anew(tmp_path):
    def held():
        data, past = Data(f"folder:{tmp_path}/scans", image_size=8), history.past_of(tmp_path, "")
        found, now = dataset.load_for_run(data, "", "", 0, None, past)
        history.write(tmp_path, now)
        assert found.notes == ()
        return sorted((found.x_test[:, 0, 0, 0] * 255 / 6).round().tolist())

    files = [tmp_path / "scans" / "ab"[number % 2] / f"{number}.png" for number in range(40)]
    for number, file in enumerate(files):
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (6 * number, 0, 0)).save(file)
    first = held()
    for number, file in enumerate(files):
        if number < 20:
            file.rename(tmp_path / "scans" / "ba"[number % 2] / f"scan{number}.png")
        else:
            file.unlink()
            Image.new("RGB", (8, 8), (6 * number, 1, 0)).save(file.with_suffix(".bmp"))
    assert held() == first
