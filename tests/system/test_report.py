"""The report on a run of real daemons, in a real browser."""

import subprocess
import sys

from tests.system.browser import assert_accessible, browser
from tests.system.waiting import wait_until

TALL = {"width": 1000, "height": 1350}
JOB = """
name = "ward"
[partition]
kind = "dirichlet"
alpha = 0.3
parts = 3
[training]
rounds = 12
local_steps = 2
min_peers = 3
evaluate_every = 2
"""


def ctl(peer, *words):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stdout


def test_the_report_is_a_page_that_works_from_a_file(network, tmp_path):
    job = network.job()
    job.write_text(JOB)
    sites = [
        network.start("north", "--job", str(job)),
        network.start("south"),
        network.start("lake"),
    ]
    for site in sites:
        wait_until(lambda at=site: at.call("train.status")["state"] == "finished", 120, "the end")
    for site in sites:
        ctl(site, "compare", "--limit", "30")
        ctl(site, "sites", "--show")
    north = sites[0]
    wait_until(lambda: len(north.call("model.sites")["sites"]) == 3, 30, "the others' figures")
    run = north.call("job.show")["run"]
    file = tmp_path / "ward.html"
    ctl(north, "report", "--output", str(file))
    with browser() as chromium:
        for scheme in ("dark", "light"):
            window = chromium.open(file.as_uri(), color_scheme=scheme, viewport=TALL)
            assert (window.complaints, window.requests) == ([], [file.as_uri()])
            assert_accessible(window)
        assert window.count("figure svg polyline") >= 4
        rows = window.page.locator("section:has(h2:text-is('All sites'))").locator("tbody tr")
        assert [row.split("\t")[0] for row in rows.all_inner_texts()] == [
            "lake", "north (this site)", "south", "total of 3 sites",
        ]  # fmt: skip
        assert "3 sites trained the model mlp" in window.text("section:last-of-type")
        assert "held-out records of this site" in window.text(".answer")
        with window.page.expect_download() as saved:
            window.page.get_by_text("Save as CSV").first.click()
        assert saved.value.path().read_text("utf-8-sig").startswith("site,training records")

    # Another job is trained, and the first run is still there.
    job.write_text(JOB.replace("12", "100000"))
    ctl(north, "job", "submit", str(job))
    wait_until(lambda: north.call("train.status")["state"] == "training", 60, "the next job")
    text = ctl(north, "report", run, "--markdown", "--output", "-")
    assert "| rounds |" not in text
    assert f"Run {run}, as north saw it" in text
    assert "Training had 12 rounds." in text
