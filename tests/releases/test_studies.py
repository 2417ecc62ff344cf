"""What the daemons of a release have stored of a study means the same to today's program.

One study is made on the page by the release's real daemons, whose data directories are copied at
three moments. Each test puts such a copy back, and goes on with today's program.
"""

import copy
import json
import os
import shutil
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest
import tomlkit

from cli.local.daemons import is_finished, local_peer, wait_until
from gossipd.inputs.preparation import SIGNED
from gossipd.launch import module_command
from tests.releases.answers import comparable
from tests.releases.programs import LAST, RELEASES, TODAY, source_of, unexplained
from tests.system.page import Page
from tests.table_variants import Style, ward, written

pytestmark = pytest.mark.gate

WITH_STUDIES = [release for release in RELEASES if release.protocol >= 19]
SITES = ("North", "South", "Lake")
FORM = {"title": "Ward", "sites": [*SITES], "statistics": True}
LIMIT_S = 180.0
STOPS_AFTER = 4  # totals


class Sites:
    """The study's tables and daemons. Data directories hold absolute paths, so they never move."""

    def __init__(self, folder):
        self.folder = folder
        self.running = {}
        self._stack = ExitStack()
        rows = ward(360)
        in_grams = [{**row, "weight": round(row["weight"] * 1000)} for row in rows[150:260]]
        for site, own in zip(SITES, (rows[:150], in_grams, rows[260:]), strict=True):
            self.table(site).write_bytes(written(own, Style())[1])
        south = self.table("South")
        south.write_bytes(south.read_bytes().replace(b"weight", b"Gewicht", 1))

    def table(self, site):
        return self.folder / f"{site}.csv"

    def data_dir(self, site):
        return self.folder / "live" / site

    def start(self, site, commit, *flags):
        peer = local_peer(site, self.data_dir(site), flags, prefix=prefix_of(commit))
        self.running[site] = self._stack.enter_context(peer)
        return self.running[site]

    def stop(self):
        for peer in self.running.values():
            peer.process.terminate()
        for peer in self.running.values():
            peer.process.wait(LIMIT_S)
        self._stack.close()
        self.running.clear()

    def save(self, moment):
        self.stop()
        sockets = shutil.ignore_patterns("*.sock", "*.script")
        shutil.copytree(self.folder / "live", self.folder / moment, ignore=sockets)

    def go_back_to(self, moment):
        self.stop()
        shutil.rmtree(self.folder / "live")
        shutil.copytree(self.folder / moment, self.folder / "live")

    def run(self, commit, program, *words):
        command = [*prefix_of(commit), *module_command(f"cli.{program}"), *map(str, words)]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=LIMIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def ctl(self, commit, *words):
        """Return the JSON that gossipctl prints at the founder's site."""
        return self.run(commit, "gossipctl", "--data-dir", self.data_dir("North"), "--json", *words)

    def answers(self):
        """Wait until the study is done. Returns the answers by site."""
        answers = {}

        def are_done():
            for site, peer in self.running.items():
                answers[site] = peer.call("job.results")
                assert answers[site]["state"] != "failed", answers[site]["reason"]
            return all(a["state"] == "done" and not a["waits_for"] for a in answers.values())

        wait_until(are_done, LIMIT_S, "all sites have the answer")
        return answers


def prefix_of(commit):
    return ["env", f"PYTHONPATH={source_of(commit)}", "GOSSIPD_OVERLAY_MAP_PORT=false"]


@dataclass
class Released:
    """What the release has said on its way through the study."""

    commit: str
    sites: Sites
    page: dict = field(default_factory=dict)
    job: dict = field(default_factory=dict)
    answers: dict = field(default_factory=dict)

    def differences(self, then, now):
        return differences(self.commit, then, now)


def differences(commit, then, now):
    return unexplained("studies", commit, *comparable(then, now))


def without_proofs(answers):
    """A signature has the time at which it was made. Which sites have signed the same stays."""
    answers = copy.deepcopy(answers)
    for answer in answers.values():
        answer.get("signatures", {}).pop("proof", None)
    return answers


def draft_on_the_page(sites, commit):
    north = sites.start("North", commit)
    north.call("steps.choose", upload=Page(north).upload(sites.table("North")))
    north.call("steps.draft", form={"outcome": "outcome"})
    north.call("steps.save", form=FORM, step="study")
    return north.call("steps.state")


def submit_on_the_page(north):
    north.call("steps.review")
    north.call("steps.submit")
    return north.call("job.show")["job"]


def join_on_the_page(sites, site, commit, columns):
    ticket = sites.running["North"].call("network.invite", site=site)["ticket"]
    peer = sites.start(site, commit, "--join", ticket)
    wait_until(lambda: peer.call("job.show")["job"], LIMIT_S, f"{site} has the study")
    peer.call("steps.choose", upload=Page(peer).upload(sites.table(site)))
    if columns:
        peer.call("steps.match", columns=columns)
    peer.call("steps.use")


def stop_within_the_totals(sites):
    """Let the study begin. Kill one site at a fixed total, and stop the others."""
    run = sites.running["North"].call("job.show")["run"]
    obstacle = sites.data_dir("Lake") / "totals" / run / f"{STOPS_AFTER}.terms.partial"
    obstacle.parent.mkdir(parents=True, exist_ok=True)
    os.mkfifo(obstacle)  # the site waits for ever when it opens this file
    for peer in sites.running.values():
        peer.approve()
    for site in ("North", "South"):
        terms = sites.data_dir(site) / "totals" / run / f"{STOPS_AFTER}.terms"
        wait_until(terms.exists, LIMIT_S, f"{site} has offered its terms")
        assert sites.running[site].call("job.results")["state"] != "done"
    sites.running["Lake"].process.kill()
    sites.stop()
    obstacle.unlink()


@pytest.fixture(scope="module", params=WITH_STUDIES, ids=lambda release: release.commit)
def released(request, tmp_path_factory):
    commit = request.param.commit
    sites = Sites(tmp_path_factory.mktemp("s"))
    released = Released(commit, sites)
    try:
        released.page = draft_on_the_page(sites, commit)
        sites.save("between two steps")

        north = sites.start("North", commit)
        assert north.call("node.info")["version"] == request.param.version
        released.job = submit_on_the_page(north)
        # The cross-validation takes a total for each round.
        shorter = released.job["training"] | {"passes": 0, "rounds": 5}
        north.call("job.submit", job=released.job | {"training": shorter})
        join_on_the_page(sites, "South", commit, {"weight": {"heading": "Gewicht", "factor": 1e-3}})
        join_on_the_page(sites, "Lake", commit, {})
        stop_within_the_totals(sites)
        sites.save("within the totals")

        for site in SITES:
            sites.start(site, commit)
        released.answers = sites.answers()
        north = sites.running["North"]
        wait_until(lambda: is_finished(north.call("train.status")), LIMIT_S, "the model")
        sites.ctl(commit, "model", "export", sites.folder / "model.safetensors")
        sites.save("finished")
        yield released
    finally:
        sites.stop()


def test_a_page_that_was_left_between_two_steps_makes_the_same_study(released):
    released.sites.go_back_to("between two steps")
    north = released.sites.start("North", TODAY)
    assert north.call("steps.status")["step"] == "study"
    state = north.call("steps.state")
    assert state["options"].keys() >= released.page["options"].keys()  # help, in other words
    assert not released.differences(released.page | {"options": {}}, state)
    # The job is drafted at the review, so it is a new one, with today's checks of tables.
    job = released.job | {"data": released.job["data"] | {"preparation": SIGNED}}
    assert not released.differences(job, submit_on_the_page(north))


def test_a_study_that_was_stopped_within_its_totals_gets_the_same_answer(released):
    """South's rows count only through the matching that it has accepted on the release's page."""
    check_resumed_totals(released, upgraded=SITES)
    if released.commit == LAST.commit:  # only that release links with today's
        check_resumed_totals(released, upgraded=SITES[1:])


def check_resumed_totals(released, *, upgraded):
    released.sites.go_back_to("within the totals")
    for site in SITES:
        released.sites.start(site, TODAY if site in upgraded else released.commit)
    assert released.answers["North"]["totals"] > STOPS_AFTER + 1
    answers = released.sites.answers()
    if released.commit == "eed4b687":  # it stored guesses too
        assert len(answers["South"]["notes"]) > len(released.answers["South"]["notes"])
        answers["South"]["notes"].pop()
    assert not released.differences(without_proofs(released.answers), without_proofs(answers))


def test_a_finished_answer_is_the_same_with_and_without_a_daemon(released):
    sites = released.sites
    then = released.answers["North"]
    assert then["records"] == 360
    assert then["regression"]
    sites.go_back_to("finished")
    assert not released.differences(then, json.loads(sites.ctl(TODAY, "results")))
    assert not released.differences(then, sites.start("North", TODAY).call("job.results"))


def test_the_releases_records_are_compared_with_those_of_a_repeat(released):
    released.sites.go_back_to("finished")
    north = released.sites.start("North", TODAY)
    repeated = north.call("job.repeat")
    assert not north.call("job.show")["is_added"]
    if released.commit == "eed4b687":  # it kept no hashes
        return
    assert "approval" not in repeated
    job = north.call("job.show")["job"]
    table = released.sites.data_dir("North") / "uploads"
    (table,) = table.rglob("*.csv")
    table.write_bytes(b"".join(table.read_bytes().splitlines(keepends=True)[:-1]))
    north.call("job.submit", job=job)
    wait_until(lambda: north.call("job.show")["data_change"], LIMIT_S, "the question")
    assert north.call("job.show")["data_change"]["records"] == 1


def test_a_signed_export_is_verified(released):
    sites = released.sites
    sites.go_back_to("finished")
    model = sites.folder / "model.safetensors"
    verified = json.loads(sites.ctl(released.commit, "verify", model))
    assert "North" in verified["signed_by"]
    assert not released.differences(verified, json.loads(sites.ctl(TODAY, "verify", model)))


def test_an_audit_log_goes_on_and_the_release_still_accepts_it(released):
    sites = released.sites
    sites.go_back_to("finished")
    then = sites.ctl(released.commit, "audit")
    assert '"steps.submit"' in then
    sites.start("North", TODAY).call("token.issue", name="ann")
    sites.stop()
    now = sites.ctl(TODAY, "audit")  # it fails if the chain of hashes is broken
    assert now.startswith(then)
    assert '"token.issue"' in now.removeprefix(then)
    assert sites.ctl(released.commit, "audit") == now


def test_a_matching_that_was_accepted_in_the_terminal_gives_the_same_predictions(
    released, tmp_path
):
    sites = released.sites
    draft = ("init", tmp_path, "--data", sites.table("North"), "--predict", "outcome")
    sites.run(released.commit, "gossipd", *draft)
    job = tomlkit.parse((tmp_path / "job.toml").read_text())
    job["name"] = released.job["name"]  # so that the matching holds for the study's model too
    (tmp_path / "job.toml").write_text(tomlkit.dumps(job))
    config = tmp_path / "south.toml"
    config.touch()
    check = ["data", "check", sites.table("South"), "--job", tmp_path / "job.toml"]
    check += ["--config", config, "--data-dir", tmp_path / "south"]
    corrections = ("--match", "weight=Gewicht", "--factor", "weight=0.001", "--accept")
    sites.run(released.commit, "gossipd", *check, *corrections)
    accepted = config.read_text()
    assert "Gewicht" in accepted
    sites.run(TODAY, "gossipd", *check)  # it fails if something is left to match
    assert config.read_text() == accepted
    model = sites.folder / "model.safetensors"
    predict = ("predict", model, sites.table("South"), "--config", config)
    then = {"predictions": json.loads(sites.ctl(released.commit, *predict))}
    assert not released.differences(then, {"predictions": json.loads(sites.ctl(TODAY, *predict))})
