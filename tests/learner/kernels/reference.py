"""The kernels in NumPy, which rounds after each operation and fuses none."""

import numpy as np
import torch

F = np.float32


def wide(halves):
    return (halves.astype("u4") << 16).view(F)


def narrow(values):
    return torch.from_numpy(values).bfloat16().view(torch.uint16).numpy()


def total(values):
    rows = np.pad(values, (0, -len(values) % 256)).reshape(-1, 256)
    return rows.cumsum(0)[-1].cumsum(dtype="f8")[-1]


def survey(values):
    return total(abs(values)), abs(values).max()


def bounds_of(weights, start):
    return weights.min(), weights.max(), (weights == start).all()


def quantize(values, weights, inverse_step, round_up):
    rounded = (np.floor(abs(values) * inverse_step - round_up) + 1).clip(max=127) * np.sign(values)
    is_zeroed = (weights == 0) & (values != 0)
    rounded[is_zeroed] = 0
    levels = np.pad(np.where(is_zeroed, -128, rounded), (0, -len(values) % 32)).astype("i1")
    return levels, total(rounded * values), total(rounded * rounded)


def pack(levels):
    is_escaped = abs(levels.astype(int)) > 1
    pairs = np.where(is_escaped, 2, levels & 3).reshape(-1, 4)
    return (pairs << [0, 2, 4, 6]).sum(1).astype("u1"), levels[is_escaped]


def add_decoded(out, quads, escaped, unit, base, share):
    levels = F([0, 1, 2, -1])[quads[:, None] >> [0, 2, 4, 6] & 3].ravel()
    levels[levels == 2] = escaped
    levels = levels[: len(base)]
    out += np.where(levels == -128, -base, levels * unit) * share


def add_scaled(out, values, share):
    out += values * share


def add_within(out, base, low, high):
    out[:] = (out + base).clip(low, high)


def reference_of(start, momentum, beta):
    return start + wide(narrow(wide(momentum) * beta))


def change_of(weights, remainder, *terms):
    return weights + remainder * (weights != 0) - reference_of(*terms)


def keep_change(weights, remainder, base):
    remainder[:] = weights + remainder * (weights != 0) - base


def tracker_of(gradient, correction, kept):
    return gradient + wide(correction) * kept


def store(values, out):
    out[:] = narrow(values)


def widen(halves):
    return wide(halves)


def move(start, momentum, mixed, mean_tracker):
    is_downhill = np.sign(mixed - start) * np.sign(wide(mean_tracker)) < 0
    momentum[:] = narrow(np.where(is_downhill, mixed - start, np.float32(0)))
    start[:] = mixed


def correct(correction, capped, mean_tracker, tracker, gradient, share, kept, cap):
    last = wide(correction)
    new = last * kept - tracker * share + wide(mean_tracker) * np.sign(share)
    correction[:] = narrow(new)
    capped[:] = narrow(np.copysign(np.minimum(abs(new), cap * abs(gradient)), new))
    return total(new * last), total(new * new), total(last * last)
