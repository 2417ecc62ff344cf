"""A study's year with real daemons and the drafted job. After each event, every site's status,
report and export must say what the test knows: who has taken steps, and on how many rows."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from cli import gossipctl
from cli.local.daemons import end_process, local_peer
from gossipd.client import REFUSED, ControlError
from tests.releases.programs import source_of
from tests.system.conftest import JOB
from tests.system.waiting import wait_until
from tests.table_variants import Style, ward, written

LIMIT_S = 15.0
ROWS = {"North": 150, "South": 110, "Lake": 90, "East": 70, "West": 130}


class Year:
    """The sites that run, by name, and what the test has made them do."""

    def __init__(self, folder, stack, capsys):
        self.folder, self._stack, self._capsys = folder, stack, capsys
        self.sites, self.rows, self.author = {}, {}, "North"
        self.trained = {}  # by run and site: its rows, and the rounds in which it took steps
        self.inherited = {}  # by run: the sites of the runs that it continues
        self.interrupted = set()  # runs and sites whose history may lack a round that they began
        self.hashes = {}  # by run: of the first model that was exported

    def table(self, site, rows):
        first = 200 * [*ROWS].index(site)
        path, self.rows[site] = self.folder / f"{site}.csv", rows
        path.write_bytes(written(ward(1000)[first : first + rows], Style())[1])
        return str(path)

    def start(self, site, *flags, prefix=()):
        peer = local_peer(f"pc-{len(self.rows)}", self.folder / site, flags, prefix=prefix)
        self.sites[site] = self._stack.enter_context(peer)

    def stop(self, site):
        end_process(self.sites.pop(site).process, LIMIT_S)

    def join(self, site):
        ticket = self.ctl(self.author, "invite", "--site", site).strip()
        self.start(site, "--data", self.table(site, ROWS[site]), "--join", ticket)

    def ctl(self, site, *words):
        self._capsys.readouterr()
        code = gossipctl.main(["--data-dir", str(self.folder / site), *map(str, words)])
        printed = self._capsys.readouterr()
        assert code == 0, (site, words, printed.err)
        return printed.out

    @property
    def run(self):
        return self.sites[self.author].call("job.show")["run"]

    def status(self, site):
        return self.sites[site].call("train.status")

    def headline(self, site):
        return self.sites[site].call("node.status")["headline"]["sentence"]

    def until(self, what, condition, sites=()):
        try:
            for site in sites or self.sites:
                wait_until(lambda site=site: condition(site), LIMIT_S, f"{site}: {what}")
        except TimeoutError as error:
            error.add_note("\n".join(self.ctl(site, "status") for site in self.sites))
            raise

    def approve(self, site):
        run = self.run
        self.until(
            "has the job", lambda at: self.sites[at].call("job.show").get("run") == run, [site]
        )
        self.sites[site].approve()

    def all_wait_for(self, **reasons):
        """Every site names these, and none has taken a step."""
        wanted = reasons.items()

        def missing(site):
            roster = self.status(site)["roster"] or {"sites": []}
            return {one["name"]: one["state"] for one in roster["sites"] if one["state"] != "ready"}

        self.until(f"waits for {reasons}", lambda site: missing(site).items() == wanted)
        for site in self.sites:
            assert not self.rounds_with_steps(site)

    def rounds_with_steps(self, site):
        history = self.sites[site].call("metrics.get", limit=1000)["history"]
        return len({row["round"] for row in history if row.get("loss") is not None})

    def approve_in_turn(self):
        """A new version waits for the last owner. Each is asked once."""
        *others, last = (site for site in self.sites if site != self.author)
        for site in others:
            self.approve(site)
        self.all_wait_for(**{last: "has not approved"})
        self.approve(self.author)  # of a secure sum that goes on without a site
        self.approve(last)

    def finish(self, *, inherits=()):
        """All sites that run now have trained the current run."""
        run = self.run
        self.until("finishes", lambda site: self.status(site)["state"] == "finished")
        self.trained[run] = {s: (self.rows[s], self.rounds_with_steps(s)) for s in self.sites}
        assert all(rounds for _, rounds in self.trained[run].values())
        self.inherited[run] = sorted(inherits)
        self.check()
        return run

    def check(self):
        """What every site says of the current run."""
        run = self.run
        in_model = {*self.trained[run], *self.inherited[run]}
        for site in self.sites:
            self.check_results(site, run)
            shares = {one["name"] for one in self.status(site)["shares"].values()}
            assert shares <= in_model, site
            assert ("this site's records are not" in self.headline(site)) == (site not in in_model)

    def check_results(self, site, run):
        """A site's report and export of a run. Its daemon need not run."""
        truth, file = self.trained[run], self.folder / "model.safetensors"
        self.ctl(site, "model", "export", file, run)
        found = json.loads(self.ctl(site, "--json", "verify", file))
        assert [one["name"] for one in found["sites"]] == sorted(truth), site
        for one in found["sites"]:
            rows, rounds = truth[one["name"]]
            assert one["records"] + one["held_out"] == rows, site
            assert 0 <= one["rounds"] - rounds <= ((run, one["name"]) in self.interrupted), site
        assert [one["name"] for one in found["inherited"]] == self.inherited[run], site
        assert found["signed_by"] == sorted(truth), site
        assert found["model_sha256"] == self.hashes.setdefault(run, found["model_sha256"]), site
        report = self.ctl(site, "report", run, "--markdown", "--output", "-")
        assert re.findall(r"(\d+) sites trained", report) == [str(len(truth))], site
        for one in found["sites"]:
            assert re.search(
                rf"\| {one['name']} +\| +{one['records']} \| +{one['rounds']} \|", report
            )
        is_left_out = site not in {*truth, *self.inherited[run]}
        assert ("records are not in the model" in report) == is_left_out, site


@pytest.fixture
def year(tmp_path_factory, capsys, monkeypatch):
    def refuse(_):
        raise ControlError(REFUSED, "each report's plots would take a process with PyTorch")

    monkeypatch.setattr("gossipd_study.commands.comparison.joint_figures", refuse)
    # A short path: a Unix socket's name holds 103 bytes.
    with ExitStack() as stack:
        yield Year(tmp_path_factory.mktemp("year"), stack, capsys)


def sites_arrive(year, is_secure):
    subprocess.run(
        [sys.executable, "-m", "cli.gossipd", "init", "--data", year.table("North", ROWS["North"]),
         "--predict", "outcome", "--sites", "North,South,Lake,East", year.folder,
         *["--secure-aggregation"] * is_secure], check=True, capture_output=True,
    )  # fmt: skip
    config, job = (str(year.folder / name) for name in ("gossipd.toml", "job.toml"))
    drafted = year.folder / "job.toml"  # test_totals.py has the dearer cross-validation
    text = drafted.read_text().replace('"cross-validation"', '"held-out"')
    if is_secure:  # the others wait while a site is off, so a shorter run does not end too soon
        text = text.replace("passes = 30", "rounds = 40")
    drafted.write_text(text)
    year.start("North", "--config", config, "--job", job)
    year.all_wait_for(South="not invited", Lake="not invited", East="not invited")
    year.join("South")
    year.all_wait_for(South="has not approved", Lake="not invited", East="not invited")
    year.join("Lake")
    year.join("East")
    year.until("knows all", lambda site: len(year.sites[site].call("overlay.members")) == 4)
    year.approve("North")  # secure aggregation names the members
    year.approve_in_turn()


def a_site_is_off_for_some_rounds(year, is_secure):
    """With secure aggregation the draft needs all sites, so the others wait."""
    year.until("trains", lambda site: year.status(site)["round"] >= 3, ["East"])
    year.stop("East")
    # Its last sum may be complete for some sites only. The others take that round's model.
    year.interrupted = {(year.run, site) for site in (ROWS if is_secure else ["East"])}
    at = year.status("North")["round"]
    if is_secure:
        year.until("waits", lambda site: year.status(site)["state"] == "waiting")
    else:
        year.until("goes on", lambda site: year.status(site)["round"] >= at + 5, ["North"])
    year.ctl("North", "job", "pause")
    year.start("East")  # it remembers its table
    year.until("pauses", lambda site: year.status(site)["state"] == "paused")
    year.ctl("North", "job", "resume")


@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "secure"])
def test_every_site_says_truly_who_made_each_model(year, is_secure):
    sites_arrive(year, is_secure)
    a_site_is_off_for_some_rounds(year, is_secure)
    first = year.finish()

    # A fifth site comes after the end.
    year.join("West")
    year.approve("West")
    year.until("is told", lambda at: "not in the model" in year.headline(at), ["West", "North"])
    assert "the records of West" in year.headline("North")
    year.until("has the model", lambda site: year.status(site)["state"] == "finished")
    year.check()

    # A column is corrected, and the fifth site is on the roster now. Later runs are shorter.
    job = year.folder / "job.toml"
    text = job.read_text().replace('"East"]', '"East", "West"]')
    text = text.replace("min_peers = 4", "min_peers = 5")
    text = re.sub("passes = 30|rounds = 40", "rounds = 10", text)
    text = text.replace('evaluation = "held-out"', "")
    job.write_text(re.sub(r'"weight" = .*', '"weight" = {kind = "left out"}', text))
    year.ctl("North", "job", "submit", job)
    year.approve_in_turn()
    corrected = year.finish()

    # Next quarter's rows change no finished run.
    year.stop("South")
    year.table("South", 180)
    year.check_results("South", corrected)
    year.start("South")
    year.until("is back", lambda site: year.status(site)["state"] == "finished")
    year.check()

    # A site withdraws. Its records stay in a model that is continued.
    year.stop("Lake")
    year.ctl("North", "revoke", "Lake")
    year.ctl("North", "job", "repeat", "--continue")
    year.approve_in_turn()
    year.finish(inherits=ROWS)

    # A disk is lost: the new member is the same site.
    year.sites.pop("East").kill()
    shutil.rmtree(year.folder / "East")
    year.join("East")
    year.approve("East")
    year.until("knows East", lambda site: "East" not in year.headline(site), ["North"])
    year.until("has the model", lambda site: year.status(site)["state"] == "finished")
    year.check()

    # The founder leaves, and its deputy repeats the study from fresh weights.
    year.ctl("North", "deputy", "South")
    year.until("is a deputy", lambda at: year.sites[at].events("deputy"), ["South"])
    year.stop("North")
    year.author = "South"
    year.ctl("South", "takeover")
    year.ctl("South", "revoke", "North")
    year.ctl("South", "job", "repeat")
    year.approve_in_turn()
    year.finish()

    year.check_results("Lake", first)  # revoked, and without a daemon


def test_runs_of_the_release_before_claim_nothing_that_was_not_recorded(year):
    """Its report says of a late site that it has trained."""
    old = ["env", f"PYTHONPATH={source_of('f1725ee7')}"]
    job, file = year.folder / "job.toml", year.folder / "model.safetensors"
    job.write_text(JOB.format(rounds=4) + "min_peers = 2\n")
    year.start("North", "--job", str(job), prefix=old)
    for site in ("South", "West"):
        year.start(site, "--join", year.sites["North"].ticket, prefix=old)
        year.until("finishes", lambda site: year.status(site)["state"] == "finished")
    run, hashes = year.run, set()

    def claims_nothing(site):
        year.ctl(site, "model", "export", file, run)
        found = json.loads(year.ctl(site, "--json", "verify", file))
        assert found["sites"] == []
        assert "an earlier version" in year.ctl(site, "verify", file)
        report = year.ctl(site, "report", run, "--markdown", "--output", "-")
        assert "The sites of a network trained" in report
        assert "an earlier version of gossipd trained it" in report
        assert "not in the model" not in report
        hashes.add(found["model_sha256"])

    for site in [*year.sites]:
        year.stop(site)
    claims_nothing("West")
    year.start("West")
    year.until("has its model", lambda site: year.status(site)["state"].startswith("finished"))
    claims_nothing("West")
    assert len(hashes) == 1
