"""Arrays of frameworks that numpy cannot read by itself."""

import contextlib
import sys
from types import SimpleNamespace

import numpy as np
import pytest

from gossipd.script.model.arrays import Arrays


class GpuArray:
    """As strict as CuPy's: its values pass to and from numpy only on request."""

    device = contextlib.nullcontext()

    def __init__(self, values, *, blocking=False):
        self._values = np.array(values, np.float32)
        self.dtype = self._values.dtype
        self.shape = self._values.shape
        self.size = self._values.size

    def __array__(self, dtype=None, copy=None):
        raise TypeError("no implicit conversion")

    def __setitem__(self, index, other):
        self._values[index] = other.get()

    def get(self):
        return self._values.copy()


@pytest.fixture
def cupy(monkeypatch):
    module = SimpleNamespace(ndarray=GpuArray, asarray=GpuArray)
    monkeypatch.setitem(sys.modules, "cupy", module)
    return module


def test_arrays_of_cupy_are_read_and_changed_in_place(cupy):
    matrix = cupy.asarray([[3, 4]])
    weights = Arrays({"matrix": matrix})
    sent = np.zeros(2, np.float32)
    assert weights.distance(sent.data) == 5
    assert weights.write(sent.data, buffers=True)
    assert sent.tolist() == weights.sample().tolist() == [3, 4]
    assert weights.are_finite(buffers=True)

    weights.replace((sent * 2).data, buffers=True)
    weights.add((sent + 1).data, sent.data, buffers=True, ranges=[(0, 2)])
    assert matrix.get().tolist() == [[7, 9]]
