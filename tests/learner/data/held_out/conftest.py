from dataclasses import replace

import numpy
import pytest

from learner.data import dataset
from learner.data.held_out import history
from learner.job.settings import Data


class Ward:
    """A table whose column `mark` tells which record an input is, and a run that trains on it."""

    def __init__(self, folder):
        self.file, self.run = folder / "ward.csv", folder / "run"
        self.random = numpy.random.default_rng(0)
        self.columns = {name: {"kind": "number"} for name in ("a", "b", "c", "d", "e")}
        self.columns["mark"] = {"kind": "number", "spread": 1024.0}
        self.columns["died"] = {"kind": "yes/no", "predict": True}
        self.made, self.trained = 0, set()

    def rows(self, count, events=0.5):
        first, self.made = self.made, self.made + count
        return [
            dict(zip("abcde", self.random.normal(size=5).round(3), strict=True))
            | {"mark": mark, "died": "yes" if mark - first < events * count else "no"}
            for mark in range(first, self.made)
        ]

    def data(self, rows, **settings):
        lines = [rows[0], *(row.values() for row in rows)]
        self.file.write_text("".join(",".join(map(str, line)) + "\n" for line in lines))
        return replace(Data(f"csv:{self.file}", columns=self.columns, preparation=3), **settings)

    def load(self, rows, seed=0, **settings):
        """Outside a run."""
        return dataset.load(self.data(rows, **settings), "", "", seed)

    def train(self, rows, seed=0, *, is_shared=False, **settings):
        """As a learner loads it. Nothing that it has ever trained on may be held out."""
        past = replace(history.past_of(self.run, ""), is_shared=is_shared)
        found, now = dataset.load_for_run(self.data(rows, **settings), "", "", seed, None, past)
        history.write(self.run, now)
        self.trained |= self.marks(found.x_train)
        assert not self.trained & self.held(found)
        return found

    def marks(self, x):
        return set((x[:, -1] * 1024).round().long().tolist())

    def held(self, found):
        return self.marks(found.x_test)


@pytest.fixture
def ward(tmp_path):
    return Ward(tmp_path)
