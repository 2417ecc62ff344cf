"""Learners whose data change between two starts, and runs that go on with another's model."""

from dataclasses import replace

import numpy
import pytest
import torch

from learner.data import dataset
from learner.data.held_out import history
from learner.job.settings import Data, Partition
from learner.protocol import messages
from learner.session.commands import Session

RANDOM = numpy.random.default_rng(0)
X, Y = RANDOM.normal(size=(300, 4)).astype(numpy.float32), RANDOM.integers(0, 2, 300)


class Peer:
    def __init__(self, folder, job, configure):
        self.folder, self._configure = folder, configure
        self.job = replace(job, data=Data(f"npz:{folder}/a.npz"), partition=Partition("none"))

    def has(self, rows):
        numpy.savez(self.folder / "a.npz", x=X[rows], y=Y[rows])

    def start(self, run, *earlier, **changes):
        """The reply, and the rows that are held out, after one round."""
        job, folder = replace(self.job, **changes), self.folder / run
        before = tuple((str(self.folder / name), layout, False) for name, layout in earlier)
        command = self._configure(job, checkpoint_dir=str(folder), resume=True, earlier=before)
        session = Session(command, lambda *_: None)
        ready = session.configured()[0]
        session.run_local(messages.RunLocal(ready.round + 1), bytearray())
        session._model.round += 1
        assert session.evaluate(messages.Evaluate(), bytearray())[0].samples == ready.test_samples
        session.save(messages.SaveCheckpoint(), bytearray())
        self.layout = session._layout.digest
        found = dataset.load(job.data, "", "", job.seed, run=folder)
        assert (found.fingerprint, found.changed) == (ready.fingerprint, "")
        return ready, rows_of(found.x_test)

    def start_as_released(self, run, monkeypatch):
        """A run of an earlier release: split by position, and without a history."""
        found = dataset.load(self.job.data, "", "", self.job.seed)
        with monkeypatch.context() as patch:
            patch.setattr(dataset, "load_for_run", lambda *_, **__: (found, None))
            return self.start(run)[1]


def rows_of(x):
    return set(torch.isin(torch.from_numpy(X[:, 0]), x[:, 0]).nonzero().flatten().tolist())


@pytest.fixture
def peer(tmp_path, small_job, configure):
    found = Peer(tmp_path, small_job, configure)
    found.has(slice(200))
    return found


def test_a_change_is_told_with_its_round_also_after_a_restart(peer):
    first, held = peer.start("a")
    assert (peer.start("a")[0].data_changed, first.test_groups) == ("", len(held))
    peer.has(slice(None, None, -1))
    for _ in range(2):
        ready, now = peer.start("a")
        assert (ready.data_since, "100 more" in ready.data_changed) == (2, True)
        assert now & set(range(200)) == held < now
    later = peer.start("b", ("a", peer.layout))[0]
    assert (later.data_changed, later.data_since) == ("", 0)


def test_a_run_of_a_release_keeps_its_split_and_passes_it_on(peer, monkeypatch):
    held = peer.start_as_released("a", monkeypatch)
    other = {"seed": 9, "data": replace(peer.job.data, preparation=3, holdout=0.3)}
    assert peer.start("b", ("a", peer.layout), **other)[1] == held
    ready, same = peer.start("a")
    assert (same, ready.data_changed, ready.notes) == (held, "", ())
    peer.has(slice(None, None, -1))
    assert peer.start("a")[1] & set(range(200)) == held


def test_the_split_is_that_of_the_run_whose_model_fits(peer, monkeypatch):
    held = peer.start_as_released("old", monkeypatch)
    fresh = peer.start("new")[1]
    assert fresh != held
    assert peer.start("b", ("new", "another layout"), ("old", peer.layout))[1] == held
    assert peer.start("c", ("old", "another layout"))[1] == fresh


@pytest.mark.parametrize("before", [197, 198, 200, 201])
def test_rows_that_were_added_before_the_upgrade(peer, monkeypatch, before):
    peer.has(slice(before))
    held = peer.start_as_released("a", monkeypatch)
    peer.has(slice(300))
    ready, now = peer.start("a")
    assert now & set(range(before)) <= held
    assert len(now) > 15
    assert "the data have changed" in ready.data_changed
    assert "unless the new ones stand below the others" in ready.notes[0]


def test_nothing_is_held_out_if_rows_were_removed_before_the_upgrade(peer, monkeypatch):
    peer.start_as_released("a", monkeypatch)
    peer.has(slice(10, 200))
    ready, held = peer.start("a")
    assert (held, ready.test_samples) == (set(), 0)
    assert ready.notes[0].startswith("nothing is held out")


def test_data_that_were_only_read_are_not_remembered(peer, configure):
    folder = str(peer.folder / "a")
    Session(configure(peer.job, checkpoint_dir=folder, resume=True), lambda *_: None)
    peer.has(slice(200, 300))
    ready = peer.start("a")[0]
    assert (ready.data_changed, ready.notes) == ("", ())


def test_a_damaged_history_is_told(peer):
    held = peer.start("a")[1]
    file = peer.folder / "a" / history.FILE
    file.write_bytes(file.read_bytes()[:500])
    (peer.folder / "a" / history.SPLIT).unlink()  # from which it would be made again
    ready, now = peer.start("a")
    assert now == held
    assert "is damaged or gone" in ready.notes[0]


def test_a_history_that_finds_no_room_is_written_with_the_next_checkpoint(peer, monkeypatch):
    write, errors = history.write, [OSError(28, "No space left on device")]

    def write_later(*arguments):
        if errors:
            raise errors.pop()
        write(*arguments)

    monkeypatch.setattr(history, "write", write_later)
    peer.start("a")
    assert not errors
    assert (peer.folder / "a" / history.FILE).exists()
