"""What a run knows of its records once their hashes are gone, as after a restore."""

import json

import numpy

from learner.data.held_out import history
from learner.data.held_out.split import LOST


def test_the_same_records_get_their_sides_back(ward):
    rows = ward.rows(300)
    ward.train(rows)
    rows = ward.rows(100) + rows[20:]  # so that drawing anew would give other sides
    before = ward.train(rows)
    (ward.run / history.FILE).unlink()
    after = ward.train(rows)
    assert (ward.held(after), after.fingerprint) == (ward.held(before), before.fingerprint)
    assert (after.notes, after.changed) == ((), "")
    assert ward.held(ward.train(ward.rows(50) + rows)) >= ward.held(before)


def test_other_records_get_a_warning(ward):
    rows = ward.rows(300)
    ward.train(rows)
    (ward.run / history.FILE).unlink()
    ward.trained = set()
    assert ward.train(rows + ward.rows(1)).notes == (LOST,)


def test_a_run_of_release_0_5_keeps_its_fingerprint_until_its_records_change(ward):
    rows = ward.rows(300)
    ward.train(rows)
    with numpy.load(ward.run / history.FILE) as file:
        arrays = dict(file)
    facts = json.loads(str(arrays.pop("facts")))
    assert facts.pop("shown_fingerprint") != facts["fingerprint"]
    numpy.savez(ward.run / history.FILE, facts=numpy.array(json.dumps(facts)), **arrays)
    (ward.run / "split.npz").unlink()
    assert ward.train(rows).fingerprint == facts["fingerprint"]
    grown = ward.train(rows + ward.rows(1))
    assert grown.fingerprint != history.past_of(ward.run, "").history.fingerprint
