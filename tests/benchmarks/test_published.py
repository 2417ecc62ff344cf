"""The parts with logic, and one short run of each kind."""

from dataclasses import replace

import pytest
import torch

from benchmarks.published.__main__ import main, row
from benchmarks.published.comparison import COMPARISONS, OWN
from benchmarks.published.figures import TABLES, Figure, Setting
from benchmarks.published.measuring import Result, measure
from benchmarks.published.settings import few_classes, images, lenet
from learner.job.reading import job_from_table
from learner.lab import build

DATA, _, METHODS = COMPARISONS["methods"]
DIGITS = {"model": {"name": "linear"}, "partition": {"kind": "shards", "parts": 4}}


def peers(name, *, rounds, graph="ring", **options):
    """Four simulated peers after so many rounds of two steps by a method of the literature."""
    own = {"name": f"{OWN}:{name}", "options": options}
    if name == "DPA":
        own["traits"] = {"own_steps": True}
    training = {"rounds": 10, "local_steps": 2}
    table = {**DIGITS, "algorithm": own, "gossip": {"topology": graph}, "training": training}
    made = build(job_from_table(table, source="test"))
    for _ in range(rounds):
        made.step()
    return made


@pytest.mark.parametrize(
    ("count", "least", "most"), [(3, 2, 5), (5, 2, 5), (10, 2, 5), (10, 1, 1), (10, 3, 3)]
)
def test_every_class_has_an_owner_and_every_peer_has_few(count, least, most):
    for seed in range(20):
        listed = few_classes(count, least, most, seed)["classes"]
        owned = [set(map(int, text.split(","))) for text in listed]
        assert set().union(*owned) == set(range(10))
        assert all(least <= len(mine) <= most for mine in owned)


def test_the_published_gigabytes_are_those_of_all_peers():
    setting = Setting("five", "fewer steps", {"partition": {"parts": 5}}, ())
    figure = Figure("table V", "Gossip-SGD", 90, gigabytes=32.18)
    cells = row(setting, figure, Result(91.26, 91.0, 0.0, 50, 240.04)).split("|")
    assert [cell.strip() for cell in cells[1:-1]] == [
        "five", "Gossip-SGD", "90.0", "91.3", "6,436", "240.0", "fewer steps", "table V",
    ]  # fmt: skip


def test_every_published_setting_is_a_job():
    jobs = [setting.job("data") for table in TABLES.values() for setting in table]
    assert all(job.merges for job in jobs)
    assert {job.data.options.get("folder") for job in jobs} == {None, "data"}


def test_the_corrections_of_all_peers_add_up_to_nothing():
    correction = peers("MomentumTracking", rounds=5).groups[0].memory["correction"]
    assert correction.norm() > 0.01
    assert torch.allclose(correction.sum(0), torch.zeros(()), atol=1e-5)


def test_relaysgd_averages_neighbours_at_once_and_others_later():
    made = peers("RelaySGD", rounds=1)
    stepped = made.groups[0].memory["0 ago"]
    start = peers("RelaySGD", rounds=0).x
    expected = (stepped[0] + stepped[1] + stepped[2] + start[3]) / 4
    assert torch.allclose(made.x[1], expected, atol=1e-6)


def test_dpa_moves_x_by_a_part_of_the_way_to_y():
    made, start = peers("DPA", rounds=2, graph="complete", a=(0.25, 0.25)), peers("DPA", rounds=0)
    expected = start.x + (made.groups[0].memory["y"] - start.x) / 4
    assert torch.allclose(made.x, expected, atol=1e-6)


def test_a_method_is_measured_before_and_after_the_merge():
    short = replace(METHODS[0], rounds=4, steps=3)
    result = measure(short.job(DATA, 1), before=True)
    assert result.before < result.mean == result.worst
    assert result.models == pytest.approx(4 + 3, abs=1)
    assert result.megabytes == pytest.approx(result.models * 4810 * 4 / 1e6)


def test_both_vectors_of_a_message_count():
    (tracking, *_) = [one for one in METHODS if one.name == "momentum tracking"]
    short = replace(tracking, rounds=4, steps=2)
    result = measure(short.job(DATA, 1))
    assert result.models == pytest.approx(2 * 4 + 3, abs=1)


def test_the_lenet_fits_both_sizes_of_images():
    assert sum(w.numel() for w in lenet((1, 28, 28), 10).parameters()) == 44426
    assert lenet((3, 32, 32), 10)(torch.zeros(2, 3, 32, 32)).shape == (2, 10)


def test_the_owners_copy_of_fashion_mnist_is_read(tmp_path):
    raw = tmp_path / "FashionMNIST" / "raw"
    raw.mkdir(parents=True)
    for part, count in (("train", 3), ("t10k", 2)):
        sizes = b"".join(size.to_bytes(4, "big") for size in (count, 28, 28))
        pixels = bytes([255]) * (count * 28 * 28)
        (raw / f"{part}-images-idx3-ubyte").write_bytes(b"\0\0\x08\x03" + sizes + pixels)
        labels = b"\0\0\x08\x01" + count.to_bytes(4, "big") + bytes(range(count))
        (raw / f"{part}-labels-idx1-ubyte").write_bytes(labels)
    x, y, x_test, y_test = images(name="FashionMNIST", folder=str(tmp_path))
    assert x.shape == (3, 1, 28, 28)
    assert x.unique().tolist() == [1.0]
    assert (y.tolist(), len(x_test), y_test.tolist()) == ([0, 1, 2], 2, [0, 1])


def test_missing_data_is_reported(tmp_path, capsys):
    assert main(["tram-fl", "--data", str(tmp_path)]) == 2
    assert main(["cifar-10", "--data", str(tmp_path)]) == 2
    errors = capsys.readouterr().err
    assert "mnist could not be read" in errors
    assert "CIFAR10 is not in" in errors


def test_an_unknown_table_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["tram"])
    assert "there is no table 'tram'" in capsys.readouterr().err
