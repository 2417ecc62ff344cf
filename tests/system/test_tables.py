"""Owners with tables of their own, as real daemons."""

import random
import re
import subprocess
import sys

import pytest

from gossipd.client import ControlError
from tests.system.waiting import wait_until
from tests.table_variants import Style, ward, written

START_S = 60.0


def save(path, rows, **style):
    path.write_bytes(written(rows, Style(**style))[1])
    return path


def founded(network, rows):
    """A network whose job was drafted from the founder's table."""
    table = save(network.folder / "north.csv", rows)
    folder = network.folder / "drafted"
    subprocess.run(
        [sys.executable, "-m", "cli.gossipd", "init", "--data", str(table), "--predict", "outcome",
         str(folder)], check=True, capture_output=True,
    )  # fmt: skip
    job = folder / "job.toml"
    job.write_text(job.read_text().replace("[training]", "[training]\nrounds = 100000"))
    return network.start("north", "--config", str(folder / "gossipd.toml"), "--job", str(job))


def join(network, name, table):
    return network.start(name, "--data", str(table), "--approve")


def mixed(peer):
    return peer.call("train.status")["mixed"]


def test_tables_of_other_forms_train_together_and_others_say_why_not(network):
    rows = ward()
    north = founded(network, rows[:150])
    # Another order of columns, decimal commas, other words for yes and no.
    south = join(network, "south", save(
        network.folder / "south.csv", rows[150:], separator=";", decimal=",", is_reversed=True,
        words=("ja", "nein"), change=str.upper, dates="%d.%m.%Y",
    ))  # fmt: skip
    lake = network.start("lake", "--data", str(network.folder / "north.csv"))
    grams = [{**row, "weight": row["weight"] * 1000} for row in rows[150:]]
    east = join(network, "east", save(network.folder / "east.csv", grams))
    wait_until(lambda: mixed(north) and mixed(south), START_S, "the two train together")

    def says(text):
        found = north.call("node.doctor")["findings"]
        return any(text in finding["found"] for finding in found)

    wait_until(lambda: says("lake does not train: it waits for its owner's approval"), START_S,
               "north knows that lake waits")  # fmt: skip
    lake.call("job.approve", run=lake.call("job.show")["run"])
    wait_until(lambda: mixed(lake) and not says("lake does not train"), START_S, "lake trains")
    wait_until(lambda: east.call("train.status")["state"] == "failed", START_S, "east is refused")
    status = east.call("train.status")
    assert "weight: 73800 here, 70 in the job (1,100 times)" in status["reason"]
    assert status["round"] == 0

    def told():
        headline = north.call("node.status")["headline"]
        return "its column weight has another unit" in headline["sentence"]

    wait_until(told, START_S, "north knows why")
    assert not re.search(r"(?<![\w.])73800(?!\w)", str(north.call("train.status")))


def test_plain_tables_with_other_columns_are_not_mixed(network):
    rows = [{"age": n % 90, "sodium": 130 + n % 9, "sick": n % 2} for n in range(60)]
    others = [{"height": 150 + n % 40, "lactate": n % 5, "sick": n % 2} for n in range(60)]
    job = network.folder / "job.toml"
    job.write_text(
        f'[data]\nsource = "csv:{save(network.folder / "a.csv", rows)}"\n'
        'options = {target = "sick"}\n[partition]\nkind = "none"\n[training]\nrounds = 100000\n'
    )
    north = network.start("north", "--job", str(job))
    south = join(network, "south", save(network.folder / "b.csv", others))
    peers = (north, south)

    def is_refused():
        return any(peer.call("train.status")["state"] == "failed" for peer in peers)

    wait_until(is_refused, START_S, "one of them is refused")
    refused = next(peer for peer in peers if peer.call("train.status")["state"] == "failed")
    other = next(peer for peer in peers if peer is not refused)
    reason = refused.call("train.status")["reason"]
    assert "age, sodium" in reason
    assert "height, lactate" in reason
    wait_until(
        lambda: "does not train: " in other.call("node.status")["headline"]["sentence"], START_S,
        "the other one says so",
    )  # fmt: skip
    assert not mixed(other)


def test_a_table_with_thousands_of_columns(network):
    """What its columns mean does not fit into the job's message."""
    draw = random.Random(3)
    rows = [
        {**{f"ENSG{gene:08}": round(draw.gauss(5, 1) + (n % 2) * (gene < 20), 2)
            for gene in range(3000)}, "outcome": ("home", "transfer")[n % 2]}
        for n in range(60)
    ]  # fmt: skip
    north = founded(network, rows[:30])
    south = join(network, "south", save(network.folder / "south.csv", rows[30:], is_reversed=True))
    wait_until(lambda: mixed(north) and mixed(south), START_S, "the two train together")
    assert south.call("job.show")["job"]["data"]["columns"] == {}


def test_owners_agree_on_one_scale(network):
    rows = sorted(ward(500), key=lambda row: row["age"])
    north = founded(network, rows[:250])
    south = join(network, "south", save(network.folder / "south.csv", rows[250:]))
    wait_until(lambda: mixed(north) and mixed(south), START_S, "the two train together")
    south.call("train.pause")  # rounds would take the processor from the next steps
    before = north.call("job.show")["job"]["data"]["columns"]["age"]
    for peer in (north, south):
        earlier = north.call("data.scales")  # in the end, that without south's figures
        shown = peer.call("data.figures")
        assert set(shown["figures"]) == {"age", "creatinine", "weight"}
        peer.call("data.share", run=shown["run"], figures=shown["figures"])
    wait_until(lambda: len(north.call("data.scales")["owners"]) == 2, START_S, "north has both")
    scales = north.call("data.scales")
    with pytest.raises(ControlError, match="the scale changed"):
        north.call("data.agree", run=scales["run"], shown=earlier["fingerprint"])
    north.call("data.agree", run=scales["run"], shown=scales["fingerprint"])
    after = south_job(south, scales["run"])
    assert before["typical"] < after["typical"] == 60
    south.call("train.resume")
    wait_until(lambda: mixed(north) and mixed(south), START_S, "they train again")


def south_job(peer, earlier):
    wait_until(lambda: peer.call("job.show")["run"] != earlier, START_S, "the new job arrives")
    shown = peer.call("job.show")
    if shown["unapproved"]:
        peer.call("job.approve", run=shown["run"])
    return shown["job"]["data"]["columns"]["age"]
