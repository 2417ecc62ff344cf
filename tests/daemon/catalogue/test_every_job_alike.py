"""A peer with two jobs says of each what it would say in a network that has only this job."""

import dataclasses
import re

import pytest
import trio

from daemon.advice import calling
from daemon.advice.graph_report import describe
from daemon.api.methods import declared
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.prometheus import OF_JOB, render
from gossipd.system.shell import quote
from learner.job.settings import Gossip, Job, Model, Partition, Privacy, Training

PLAIN = Job(
    name="plain",
    model=Model("linear"),
    partition=Partition("iid", 2),
    gossip=Gossip(topology="ring"),
    training=Training(rounds=4, local_steps=2, min_peers=2, evaluate_every=1),
)
CAREFUL = dataclasses.replace(
    PLAIN,
    name="careful",
    gossip=Gossip(topology="star"),
    privacy=Privacy(mechanism="records", epsilon=1.0, settle=1),
    training=dataclasses.replace(PLAIN.training, rounds=6),
)
# What differs between two runs of one job: times, traffic, files, the order of events, the id of
# an added job, and the measurements that a peer makes as often as its CPU time allows.
VOLATILE = re.compile(
    r"(.*_)?(s|at|pid|bytes|dir|socket)|bytes_.*|seconds|traffic|connections|listen|addresses|seq"
    "|hour|influence|data_digest|fingerprint|steps_share|job_id"
)
# And, with secret noise, everything that is computed from a model.
NOISY = re.compile(
    r".*(loss|accuracy|distance|influence|best|meter|merged|tone|sentence|advice|reported).*"
    "|figures|scores|text|choosing|reporting|standing|shortfall|model_sha256|answer"
)
# What is about all jobs of the owner, on purpose.
OF_ALL = {
    "node.status": {"other_jobs"},
    "privacy.show": {"taken"},
    "privacy.sent": {"sent"},
    "job.list": {"jobs"},
    "steps.studies": {"studies"},
    "steps.status": {"may"},  # the page chooses only the first job's data
}


def steady(value, is_private):
    if isinstance(value, dict):
        return {
            key: steady(item, is_private)
            for key, item in value.items()
            if not (VOLATILE.fullmatch(key) or (is_private and NOISY.fullmatch(key)))
        }
    if isinstance(value, (list, tuple)):
        return [steady(item, is_private) for item in value]
    return re.sub(r"[0-9.]+ GB free for .*|port \d+", "", value) if type(value) is str else value


def differences(found, wanted, place=""):
    if isinstance(found, list) and isinstance(wanted, list) and len(found) == len(wanted):
        found, wanted = dict(enumerate(found)), dict(enumerate(wanted))
    if isinstance(found, dict) and isinstance(wanted, dict):
        pairs = {key: (found.get(key, "none"), wanted.get(key, "none")) for key in found | wanted}
        return [line for k, both in pairs.items() for line in differences(*both, f"{place}/{k}")]
    if isinstance(found, str):  # only the advice about an added job has to name it
        found = re.sub(r"gossipctl --job \w+", "gossipctl", found)
    return [] if found == wanted else [f"{place}: {found!r}, alone {wanted!r}"]


def series_of(peer, job):
    """The names and values of a job's metrics, without its label."""
    label, found = f'job_name="{job.name}"', {}
    for line in render(peer.node).splitlines():
        name, _, value = line.rpartition(" ")
        is_of_jobs = name.partition("{")[0] in {figure.full_name for figure in OF_JOB}
        if is_of_jobs and (label in name if job.id else "job_name" not in name):
            name = re.sub(f",{label}|{label},|{{{label}}}", "", name)
            found[name] = "a time" if "seconds" in name else value
    return found


async def said(peer, job):
    """Every read-only method's answer, and every metric."""
    found = {"metrics": series_of(peer, job)}
    for name, method in declared().items():
        if method.read_only and not method.wants_connection:
            try:
                found[name] = await peer.call(name, about=job)
            except RpcError as error:
                found[name] = str(error)
    for name, keys in OF_ALL.items():
        found[name] = {key: value for key, value in found[name].items() if key not in keys}
    for name in ("privacy.show", "job.record"):
        meter = found[name]["meter"]
        assert meter is None or meter["run"] == job.run
        found[name]["meter"] = None
    found["job.record"]["sent"].sort(key=lambda entry: entry["what"])
    for entry in found["job.record"]["sent"]:
        if entry["what"] == "job":  # an added job is sent again, together with its notices
            del entry["messages"]
    findings = found["node.doctor"]["findings"]  # clocks are compared in real time
    found["node.doctor"] = [one for one in findings if one["subject"] != "clock"]
    events = found["events.list"]["events"]
    found["events.list"] = [event for event in events if event["kind"] == "train.round"]
    found["job.record"]["events"] = [e["kind"] for e in found["job.record"]["events"]][-1:]
    return steady(found, job.posted.job.privacy.active)


async def trained(peers, folder, first, *added):
    """What peer a says of each job after it has trained them with b."""
    async with peers() as start:
        both = [
            await start(
                name,
                node={"data_dir": str(folder / name)},
                data={"part": part},
                learner={"jobs_at_once": 2},
            )
            for name, part in (("a", "1"), ("b", "2"))
        ]
        a, b = both
        await a.until(lambda: b.id in a.overlay.links)
        await a.job.submit(first)
        for job in added:
            await a.catalogue.add(job, Terms())
            await b.until(lambda: len(b.catalogue.shown()) == 2)
            await b.call("job.join", name=job.name)
        await trio.sleep(30)
        assert {job.local.progress.state for p in both for job in p.catalogue.jobs()} == {
            "finished"
        }
        return {job.name: await said(a, job) for job in a.catalogue.jobs()}


@pytest.fixture(autouse=True)
def graphs_at_once(monkeypatch):
    async def at_once(*arguments):  # a process takes real time
        return describe(*arguments)

    monkeypatch.setattr("daemon.api.overlay.run_graph_report", at_once)


async def test_each_job_is_described_as_if_it_was_the_only_one(peers, tmp_path):
    pytest.importorskip("opacus")
    alone = {}
    for job in (PLAIN, CAREFUL):
        alone |= await trained(peers, tmp_path / job.name, job)
    assert alone["plain"]["privacy.show"]["job"] != alone["careful"]["privacy.show"]["job"]
    assert alone["plain"]["overlay.topology"]["topology"] == "ring"
    assert alone["plain"]["metrics"]["gossipd_round"] == "4.0"
    for number, order in enumerate(((PLAIN, CAREFUL), (CAREFUL, PLAIN))):
        together = await trained(peers, tmp_path / str(number), *order)
        for name, answers in alone.items():
            found = differences(together[name], answers)
            assert not found, f"{name} in order {number}:\n" + "\n".join(found)


async def test_an_added_job_that_waits_for_its_approval_is_noticed(peers):
    async with peers() as start:
        a, b = await start("a", job=PLAIN), await start("b", learner={"approve": "always"})
        await b.until(lambda: b.job.posted)
        await b.call("job.approve", run=b.job.run)
        await a.catalogue.add(dataclasses.replace(PLAIN, name="St. Mary"), Terms())
        await b.until(lambda: len(b.catalogue.shown()) == 2)
        await b.call("job.join", name="St. Mary")
        await b.until(lambda: b.catalogue.jobs()[1].local.progress.status.reason_code)
        (found,) = [f for f in (await b.call("node.doctor"))["findings"] if "approv" in f["found"]]
        assert found["remedy"] == f"look at it: gossipctl --job {quote('St. Mary')} job approve"
        assert [occasion for occasion, _ in calling.occasions(b.node)] == [("approve", "St. Mary")]
        assert (await b.call("node.status"))["headline"]["tone"] == "attention"
