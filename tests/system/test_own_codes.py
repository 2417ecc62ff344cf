"""Owners with codes for missing values, and without a column, as real daemons."""

import subprocess
import sys
import tomllib

from tests.system.waiting import wait_until

START_S = 90.0


def save(path, head, row):
    rows = (",".join(map(str, [30 + n * 7 % 50, "ab"[n % 3 > 0], *row(n)])) for n in range(120))
    path.write_text("\n".join([f"age,outcome,{head}", *rows]))
    return str(path)


def test_a_founder_with_codes_trains_with_a_site_that_lacks_the_column(network):
    folder = network.folder / "drafted"
    north = save(
        network.folder / "north.csv",
        "chol,admitted,remark",
        lambda n: [150 + n if n % 4 else 0, 23376 + n, f"pain in knee{n}"],
    )
    flags = ["--missing", "chol=0", "--date-numbers", "admitted=days from 1960"]
    init = [sys.executable, "-m", "cli.gossipd", "init", str(folder), "--data", north]
    subprocess.run([*init, "--predict", "outcome", *flags], check=True, capture_output=True)
    job = folder / "job.toml"
    columns = tomllib.loads(job.read_text())["data"]["columns"]
    assert columns["chol"]["typical"] == 210
    assert (columns["admitted"]["kind"], columns["remark"]["kind"]) == ("date", "text")

    south = save(network.folder / "south.csv", "admitted,remark", lambda n: [20240321, "no pain"])
    config = network.folder / "south.toml"
    config.write_text('[data]\nunmeasured = ["chol"]\n')
    peers = [
        network.start("north", "--config", str(folder / "gossipd.toml"), "--job", str(job)),
        network.start("south", "--config", str(config), "--data", south, "--approve"),
    ]
    wait_until(lambda: all(p.call("train.status")["mixed"] for p in peers), START_S, "both train")
    notes = [" ".join(peer.call("train.status")["data_notes"]) for peer in peers]
    assert "missing value" not in notes[0]
    assert "chol: is in data.unmeasured" in notes[1]
