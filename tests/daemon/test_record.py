"""Who made a run's model, as every site's record, headline and export say, in networks in memory.

WORLD_SEEDS=100 python -m pytest tests/daemon/test_record.py  # more seeded worlds
"""

import dataclasses
import random
from collections import defaultdict
from pathlib import Path

import msgspec
import numpy
import pytest
import trio

from daemon.advice.headline import headline
from daemon.job.provenance.sealing import verify
from daemon.job.provenance.statements import Contributor, Statement
from daemon.job.state.contribution import kept_key, tally_key
from learner.job.settings import Algorithm, Data, Gossip, Job, Model, Partition, Privacy, Training
from learner.job.settings import Study as Roster
from learner.protocol.messages import Configure, RunLocal
from tests.daemon.worlds import seeds

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

JOB = Job(
    model=Model("linear"),
    data=Data("own"),
    partition=Partition("none"),
    algorithm=Algorithm(name="dpsgd", weighting="samples"),
    training=Training(rounds=4, local_steps=1, batch_size=8, min_peers=2, evaluate_every=100),
    gossip=Gossip(topology="complete"),
)
EVENTS = (
    "the job is corrected", "more records", "a site withdraws", "a disk is lost",
    "the founder leaves",
)  # fmt: skip


def job_with(secure=False, topology="complete", **training):
    job = dataclasses.replace(
        JOB,
        training=dataclasses.replace(JOB.training, **training),
        gossip=Gossip(topology=topology),
    )
    return dataclasses.replace(job, privacy=Privacy(secure_aggregation=secure))


class Study:
    """Sites with their own records, and what each has really done, by its learners' commands."""

    def __init__(self, start, folder, *, has_roster=False):
        self._start, self._folder, self.has_roster = start, folder, has_roster
        self.sites, self._rows, self._lives = {}, {}, []

    def site_of(self, name):
        """With a roster, b2 replaces b."""
        return name[0] if self.has_roster else name

    async def start(self, name, rows=None, **sections):
        """With `rows`, the site has so many records from now on."""
        file = self._folder / f"{name}.npz"
        if rows is not None:
            chance = numpy.random.default_rng(list(name.encode()))
            x = chance.normal(size=(rows, 3))
            numpy.savez(file, x=x, y=numpy.arange(rows) % 2)
            self._rows[name] = rows
        sections = {"learner": {"approve": "never"}} | sections
        sections |= {"site": self.site_of(name), "by": next(iter(self.sites.values()), None)}
        site = self.sites[name] = await self._start(
            name, work_s=1.0, data={"source": f"npz:{file}"}, **sections
        )
        self._lives.append((name, self._rows[name], site))
        return site

    async def found(self, job, **rows):
        sites = [await self.start(name, count) for name, count in rows.items()]
        for site in sites:
            await site.until(lambda site=site: site.overlay.members.live_count >= len(sites))
        await sites[0].job.submit(job)
        return sites

    async def stop(self, name):
        self.sites.pop(name).vanish()
        await trio.sleep(0.01)

    async def finished(self):
        run = max(site.job.run for site in self.sites.values())
        for site in self.sites.values():
            await site.until(lambda site=site: site.job.run == run)
            await site.until_state("finished", 900)
        return run

    def steps(self, run):
        """By site: the rounds in which it took steps, those of them in which it exchanged its
        model, and its rows in the last one. Steps that reached nobody are lost when a model is
        replaced."""
        rounds, mixed, rows = defaultdict(set), defaultdict(set), {}
        for name, count, site in self._lives:
            exchanged = {row["round"] for row in site.saw("train.round") if row.get("mixed")}
            for learner in site.learners:
                loaded = [one for one in learner.commands if isinstance(one, Configure)]
                if loaded and Path(loaded[0].checkpoint_dir).name == run:
                    for one in (c for c in learner.commands if isinstance(c, RunLocal)):
                        rounds[self.site_of(name)].add((name, one.round))
                        mixed[self.site_of(name)] |= {(name, n) for n in {one.round} & exchanged}
                        rows[self.site_of(name)] = count
        return {name: (len(rounds[name]), len(mixed[name]), rows[name]) for name in rows}

    async def check(self, run, inherited=()):
        """Every site that is there says what is true, and the same as the others."""
        truth, records = self.steps(run), []
        gone = {self.site_of(name) for name, _, _ in self._lives if name not in self.sites}
        for member, site in self.sites.items():
            name = self.site_of(member)
            found = (await site.call("job.record", run=run))["contributions"]
            named = {one["name"] for one in found["sites"]}
            assert {one for one in truth if truth[one][1]} <= named <= truth.keys(), name
            assert [one["name"] for one in found["inherited"]] == sorted(inherited), name
            for one in found["sites"]:
                rounds, mixed, rows = truth[one["name"]]
                assert max(1, mixed * one["has_ended"]) <= one["rounds"] <= rounds
                assert one["has_ended"] or one["name"] in gone
                assert one["records"] + one["held_out"] == rows
            is_in_model = name in named or name in inherited
            assert found["is_complete"]
            assert found["own"]["is_in_model"] == is_in_model
            assert ("this site's records are not in" in sentence(site)) == (not is_in_model)
            shares = (await site.call("train.status"))["shares"].values()
            assert {one["name"] for one in shares} <= {*named, *inherited}
            records.append({k: v for k, v in found.items() if k not in ("own", "not_in_model")})
        assert all(record == records[0] for record in records)
        return records[0]


def sentence(site):
    return headline(site.node, site.job).sentence


async def exported(site, file, **parameters):
    await site.call("model.export", path=str(file), **parameters)
    return verify(file)


@pytest.mark.study
async def test_a_site_that_comes_after_the_end_is_told_so_and_counts_nowhere(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        a, b = await study.found(JOB, a=40, b=60)
        run = await study.finished()
        before = await study.check(run)
        c = await study.start("c", 200)
        await study.finished()
        assert await study.check(run) == before
        assert sentence(a) == "Training is finished, but the records of c are not in the model."
        shares = (await c.call("train.status"))["shares"].values()
        assert sum(one["share"] for one in shares) == pytest.approx(1)
        for site in (a, b, c):
            found = await exported(site, tmp_path / "model.safetensors")
            assert found.model_sha256 == before["model_sha256"]
            assert found.provenance.to_json()["sites"] == before["sites"]


async def test_a_site_that_has_not_approved_by_the_end_is_told_so(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        a, _ = await study.found(JOB, a=40, b=60)
        await study.finished()
        c = await study.start("c", 50, learner={"approve": "private"})
        await c.until(lambda: "not in the model" in sentence(c))
        assert c.progress.state == "stopped"
        assert "gossipctl job approve" in headline(c.node, c.job).advice
        assert "records of c are not" in sentence(a)


async def test_an_author_without_a_learner_is_told_who_is_left_out(peers, tmp_path):
    async with peers() as start:
        author = await start("author", learner={"enabled": False})
        study = Study(start, tmp_path)
        await study.found(JOB, a=40, b=60)
        await study.finished()
        assert "not in the model" not in sentence(author)
        await study.start("c", 50)
        await author.until(lambda: "records of c are not" in sentence(author))


async def test_the_same_job_again_inherits_its_sites_and_claims_no_step(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        a, _ = await study.found(JOB, a=40, b=60)
        first = await study.finished()
        await study.start("c", 50)
        await study.finished()
        before = await study.check(first)
        await a.job.submit(JOB)
        again = await study.check(await study.finished(), inherited="ab")
        assert (again["sites"], again["continues"]) == ([], [first])
        assert again["model_sha256"] == before["model_sha256"]


@pytest.mark.study
async def test_records_that_are_added_after_the_end_change_no_record(peers, tmp_path):
    answers = []
    for rows in (40, 90):
        async with peers() as start:
            study = Study(start, tmp_path)
            a = await study.start("a", rows)
            if not answers:
                await a.job.submit(job_with(min_peers=1))
            await a.until_state("finished")
            answers.append(await a.call("job.record"))
            (share,) = (await a.call("train.status"))["shares"].values()
            assert share["records"] == answers[0]["records"]
    before, after = (one["contributions"] for one in answers)
    assert (before["own"].pop("has_same_data"), after["own"].pop("has_same_data")) == (True, False)
    assert before == after
    assert answers[0]["records"] == answers[1]["records"] == before["sites"][0]["records"]


@pytest.mark.study
async def test_a_run_of_an_earlier_release_claims_nothing(peers, tmp_path):
    for is_upgraded in (False, True):
        async with peers() as start:
            study = Study(start, tmp_path)
            a = await study.start("a", 40)
            if not is_upgraded:
                await a.job.submit(job_with(min_peers=1))
            await a.until_state("finished")
            found, run = (await a.call("job.record"))["contributions"], a.job.run
            said, file = sentence(a), await exported(a, tmp_path / "model.safetensors")
            await study.stop("a")
        store = type(a.store)(a.config.data_dir / "state.db")
        store.put({tally_key(run): "", kept_key(run): "{}"})
        store.put_notices({notice.key: "" for notice in a.job.notices.table})
        store.close()
    assert (found["sites"], found["is_complete"], found["own"]["is_in_model"]) == ([], False, None)
    assert "not in the model" not in said
    assert "an earlier version" in file.provenance.to_json()["gaps"][0]


async def test_a_model_that_is_imported_after_the_end_gets_no_record(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        a, b = await study.found(JOB, a=40, b=60)
        await a.until(lambda: a.progress.position.round == 1)
        unfinished = await exported(a, early := tmp_path / "early.safetensors")
        before = await study.check(await study.finished())
        assert unfinished.provenance.model_sha256 == ""
        await a.call("model.import", path=str(early))
        assert (await exported(a, tmp_path / "model.safetensors")).provenance.signed == ()
        assert (await b.call("job.record"))["contributions"]["sites"] == before["sites"]


@pytest.mark.study
async def test_exact_numbers_leave_only_if_the_job_tells_them_anyway(peers, tmp_path):
    job = dataclasses.replace(JOB, algorithm=Algorithm(name="dpsgd"))
    async with peers() as start:
        study = Study(start, tmp_path)
        a, _ = await study.found(job, a=45, b=90)
        await study.finished()
        sites = (await a.call("job.record"))["contributions"]["sites"]
    told = [(one["records"], one["held_out"], one["is_exact"]) for one in sites]
    assert told == [(32, None, False), (64, None, False)]


async def test_a_group_that_trained_apart_is_not_in_the_record(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        sites = await study.found(job_with(min_peers=1), a=40, b=60, c=50)
        sites[2].job.pause(True)
        await sites[2].until_state("paused")
        start.cut_off("c")
        sites[2].job.pause(False)
        await study.finished()
        start.cut_off()
        await sites[0].until(lambda: len(sites[0].overlay.links) == 2)
        await trio.sleep(10)
        found = (await sites[0].call("job.record"))["contributions"]
        assert ([one["name"] for one in found["sites"]], found["not_in_model"]) == (
            ["a", "b"],
            ["c"],
        )


async def test_a_pair_that_trained_apart_takes_the_record_with_the_model(peers, tmp_path):
    async with peers() as start:
        study = Study(start, tmp_path)
        a, b, c, d = sites = await study.found(job_with(rounds=12), a=60, b=60, c=60, d=60)
        for site in sites:
            site.job.pause(True)
        for site in sites:
            await site.until_state("paused")
        start.cut_off("c", "d")
        await trio.sleep(200)
        for site in sites:
            site.job.pause(False)
        await c.until(lambda: c.progress.position.round >= 3)
        c.job.pause(True), d.job.pause(True)
        await a.until_state("finished"), await b.until_state("finished")
        before = (await a.call("job.record"))["contributions"]["sites"]
        start.cut_off()
        await a.until(lambda: len(a.overlay.links) == 3, 900)
        c.job.pause(False), d.job.pause(False)
        sites.append(await study.start("e", 60))
        await study.finished()
        await trio.sleep(20)
        assert [one["name"] for one in before] == ["a", "b"]
        for site in sites:
            assert (await site.call("job.record"))["contributions"]["sites"] == before
            assert ("this site's records are not" in sentence(site)) == (site not in (a, b))


@pytest.mark.parametrize("begins", ["fresh", "continue"])
async def test_a_members_claim_of_inherited_sites_is_its_own_and_stops_nobody(
    peers, tmp_path, begins
):
    async with peers() as start:
        study = Study(start, tmp_path)
        a = await study.start("a", 40)
        await a.job.submit(job_with(start=begins))
        liar = await start("liar", learner={"approve": "always"})
        await liar.until(lambda: liar.job.run)
        parts = tuple(Contributor(name=f"{n:02}" + "\1" * 48, peer=f"{n:064}") for n in range(64))
        text = msgspec.json.encode(Statement(name="liar", is_shared=True, inherited=parts))
        liar.job.notices.post("statement", text.decode(), run=liar.job.run)
        await study.start("b", 60)
        await study.finished()
        inherited = (await a.call("job.record"))["contributions"]["inherited"]
        assert [one["told_by"] for one in inherited] == [["liar"]] * 64 * (begins == "continue")
        await a.call("job.repeat", continues=True)
        await study.finished()  # although all these parts do not fit into a notice


async def first_run(study, draw, job, names):
    """Sites arrive one after another, and then something happens to one of them in any round."""
    first, *others = names
    founder = await study.start(first, draw.randrange(60, 99))
    await founder.job.submit(job)
    for name in others:
        await study.start(name, draw.randrange(60, 99))
        await trio.sleep(draw.choice([0, 0, 0, 2, 30]))
    name, event = draw.choice(others), draw.choice(["off", "more records", "gone", "disk", ""])
    site, at = study.sites[name], draw.randrange(1, 4)
    await site.until(lambda: site.progress.position.round >= at)
    # A site whose only steps are lost with it has trained nobody's model.
    await site.until(lambda: site.saw("train.round") or site.progress.state.startswith("fin"))
    if event:
        await study.stop(name)
        await trio.sleep(draw.choice([0, 2, 60]))
    if event == "disk":
        await study.start(f"{name}2", 70)
    elif event in ("off", "more records"):
        await study.start(name, 120 if event == "more records" else None)
    if job.privacy.secure_aggregation and event in ("gone", "disk"):  # later members must count
        await trio.sleep(5)
        for site in study.sites.values():
            await site.call("job.approve", run=founder.job.run)
    return await study.finished()


async def between_runs(study, draw, event):
    """An event after the end of a run. Then the first site that is left is the author."""
    author, *others = study.sites
    name = draw.choice(others)
    if event == "the founder leaves":
        name, key = author, study.sites[author].credentials.authority_key
        if key is not None:
            study.sites[others[0]].credentials.become_deputy(key)
            await study.sites[others[0]].call("network.take_over")
    await study.stop(name)
    if event == "more records":
        await study.start(name, 150)
    elif event == "a disk is lost":
        await study.start(f"{name}2", 65)
    await study.finished()
    await trio.sleep(40)  # until all know who is away


async def year(study, seed):
    draw = random.Random(seed)
    secure = seed % 4 > 1 and draw.random() < 0.7
    names = "abcd" if secure or draw.random() < 0.5 else "abc"
    job = job_with(
        secure,
        "complete" if secure else draw.choice(["complete", "ring"]),
        min_peers=3 if secure else 2,
        checkpoint_every=draw.choice([1, 3]),
    )
    job = dataclasses.replace(job, study=Roster(sites=tuple(names * study.has_roster)))
    run = await first_run(study, draw, job, names)
    trained = [one["name"] for one in (await study.check(run))["sites"]]
    await study.start("e", 80)
    await study.finished()
    await study.check(run)

    event = EVENTS[seed % len(EVENTS)]
    if event != "the job is corrected":
        await between_runs(study, draw, event)
        await study.check(run)
    author, goes_on = next(iter(study.sites.values())), draw.random() < 0.5
    if event == "the job is corrected":
        roster = Roster(sites=tuple(map(study.site_of, study.sites)) * study.has_roster)
        training = dataclasses.replace(
            job.training, rounds=6, start="continue" if goes_on else "fresh"
        )
        await author.job.submit(dataclasses.replace(job, seed=1, study=roster, training=training))
    else:
        away = [site.name for site in author.progress.start.roster if site.state == "away"]
        await author.call("job.repeat", continues=goes_on, without=away)
    if secure and study.has_roster:  # whoever has approved the first run is asked about site e
        await trio.sleep(5)
        for site in study.sites.values():
            await site.call("job.approve", run=author.job.run)
    await study.check(await study.finished(), inherited=trained if goes_on else ())


@pytest.mark.parametrize("seed", sorted({*seeds(len(EVENTS)), 48, 61}))
async def test_no_record_names_a_site_without_steps_or_omits_one_with(peers, tmp_path, seed):
    """Every second world has certificates and a roster. In world 48 a site fetches a model during
    the merge, and in 61 both members of a site take steps."""
    async with peers(certified=bool(seed % 2)) as start:
        await year(Study(start, tmp_path, has_roster=bool(seed % 2)), seed)
