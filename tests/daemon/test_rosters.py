"""A study waits for its sites, says who is missing, and can be repeated; peers in memory."""

import dataclasses
import time

import pytest
import trio
from safetensors.torch import load_file

from cli.control import approval, status
from cli.control import runs as study
from cli.printable import printable_answer
from daemon.api import overlay as overlay_api
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.job.posting import notices
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.training.checkpoint_folders import saved_runs
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.comparison.models import facts_in
from learner.job import reasons
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Gossip, Partition, Privacy, Study
from learner.protocol.messages import Configure
from overlay.enrolment.messages import Denied
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.tickets import read_ticket
from overlay.identity.certificates import read_chain
from overlay.identity.ids import id_of_key
from overlay.identity.keys import new_key

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

SITES = ("Cleveland", "Budapest", "Zurich")
ASKS = {"learner": {"approve": "always"}}


def changed(job, **training):
    return dataclasses.replace(job, training=dataclasses.replace(job.training, **training))


@pytest.fixture
def job(small_job):
    small_job = changed(small_job, rounds=3, min_peers=2, evaluate_every=3)
    return dataclasses.replace(small_job, study=Study(sites=SITES), partition=Partition("iid", 8))


@pytest.fixture
def secure(job):
    """Each round covers all records, as at a small hospital."""
    job = changed(job, min_peers=4, local_epochs=1)
    roster = Study(sites=(*SITES, "Long Beach"))
    return dataclasses.replace(job, study=roster, privacy=Privacy(secure_aggregation=True))


def states(peer):
    return {site.name: site.state for site in peer.progress.start.roster}


async def until_roster(peers, **wanted):
    for peer in peers:
        await peer.until(lambda peer=peer: wanted.items() <= states(peer).items(), 120)


async def approve(peer, run=None):
    await peer.until(lambda: peer.job.run and run in (None, peer.job.run))
    await peer.call("job.approve", run=peer.job.run)


async def finished(peers, run=None):
    for peer in peers:
        await peer.until(
            lambda peer=peer: peer.progress.state == "finished" and run in (None, peer.job.run)
        )


async def rounds_of(peer, run=""):
    return {row["round"] for row in (await peer.call("metrics.get", run=run))["history"]}


async def refusal(peer, method, **parameters):
    with pytest.raises(RpcError) as error:
        await peer.call(method, **parameters)
    return str(error.value)


async def headline(peer):
    found = (await peer.call("node.status"))["headline"]
    return f"{found['sentence']} {found['advice']}"


async def founded(start, job, *sites, **sections):
    founder = await start("pc", job=job)
    await founder.until(lambda: founder.credentials.site)
    return [founder, *[await start(f"pc of {site}", site=site, **sections) for site in sites]]


# The roster.


@pytest.mark.parametrize("times", ["", "days"], ids=["intercept", "baseline hazard"])
async def test_an_export_names_the_site_of_its_daemon(peers, tmp_path, times):
    rows = [f"{40 + n % 37},{('alive', 'dead')[n % 2]},{1 + n * 7 % 90}" for n in range(120)]
    (table := tmp_path / "cohort.csv").write_text("\n".join(["age,state,days", *rows]))
    data, sites = {"source": f"csv:{table}"}, SITES[:2]
    text = draft_job(data["source"], ["state"], "", OwnTable(), 2, time=times, sites=sites)
    job = changed(job_from_toml(text, source="the draft"), passes=0, rounds=2)
    job = dataclasses.replace(job, study=Study(sites=sites))
    async with peers(certified=True) as start:
        a = await start("a", job=job, data=data)
        await a.until(lambda: a.credentials.site)
        b = await start("b", site=sites[1], data=data)
        await approve(b)
        await finished([a, b])
        for peer, site in zip((a, b), sites, strict=True):
            await peer.call("model.export", path=str(file := tmp_path / f"{site}.safetensors"))
            assert facts_in(file)["figures_at"] == site


async def test_a_study_waits_for_each_site_and_says_why(peers, job):
    async with peers(certified=True) as start:
        a, b = await founded(start, job, "Budapest")
        await until_roster([a, b], Cleveland="ready", Budapest="ready", Zurich="not invited")
        assert await headline(a) == (
            "The study waits for Zurich (not invited). The founder invites it: gossipctl invite"
            " --site Zurich. To begin with the sites that are ready: gossipctl job begin."
        )
        assert "job begin" not in await headline(b)
        shown = status.status(printable_answer(await b.call("node.status")))
        assert "(Budapest)" in shown
        assert "Zurich: not invited" in shown

        invited = await a.call("network.invite", site="Zurich")
        assert invited["expires_at"] - time.time() == pytest.approx(14 * 86400, abs=60)
        await until_roster([a, b], Zurich="not joined")
        c = await start("Budapest", ticket=invited["ticket"], **ASKS)
        await until_roster([a, b, c], Zurich="has not approved")
        misfit = LearnerFailed(
            "job", "no column age", reason_code=reasons.reason(reasons.NO_COLUMN)
        )
        c.faults[Configure] = misfit
        await approve(c)
        await until_roster([a, b, c], Zurich="data do not fit")
        assert "its table has no column" in await headline(b)
        assert [a.progress.position.round, b.progress.position.round] == [0, 0]

        await c.job.load_again()
        await finished([a, b, c])
        for peer in (a, b, c):
            assert await rounds_of(peer) == {1, 2, 3}
            assert (await peer.call("train.status"))["roster"]["begun"]
            assert {one["name"] for one in await peer.call("overlay.members")} == {*SITES}


async def test_a_member_cannot_name_itself_a_site(peers, job):
    async with peers(certified=True) as start:
        a, _ = await founded(start, job, "Budapest")
        impostor = await start("zurich")
        await impostor.until_state("waiting")
        await trio.sleep(10)
        assert states(a)["Zurich"] == "not invited"
        assert a.local.name_of(impostor.id) == impostor.id[:8]
        assert "This peer is not one of the sites" in await headline(impostor)


async def test_the_author_begins_without_a_site_and_no_owner_is_asked_twice(peers, job):
    async with peers(certified=True) as start:
        a, b = await founded(start, job, "Budapest", **ASKS)
        await approve(b)
        await until_roster([a], Budapest="ready")
        assert "did you mean 'Zurich'" in await refusal(a, "job.begin", without=["Zurch"])
        assert "at least 2 sites" in await refusal(a, "job.begin", without=list(SITES[1:]))
        assert "plain member" in await refusal(b, "job.begin")
        answer = await a.call("job.begin")
        assert study.begun(answer).startswith("version 2 begins without Zurich")
        await finished([a, b], answer["run"])
        assert b.job.posted.job.study.without == ("Zurich",)
        assert "has begun" in await refusal(a, "job.begin")


async def test_neither_a_restart_nor_a_replacement_waits_for_the_roster(peers, job):
    async with peers(certified=True) as start:
        a, b, c = await founded(start, changed(job, rounds=1000), "Budapest", "Zurich")
        for peer in (a, b, c):
            peer.work_s = 10
        await b.until(lambda: b.progress.position.round >= 2)
        b.vanish(), c.vanish()
        await until_roster([a], Budapest="away", Zurich="away")
        await a.until(lambda: str(a.progress.reason) == "1 of at least 2 peers are here")

        invited = await a.call("network.invite", site="Zurich")
        assert "has a member already" in invited["warning"]
        new = await start("new disk", ticket=invited["ticket"], work_s=10)
        await new.until_state("training")
        assert a.node.is_revoked(c.id)
        assert a.local.sites.members_of("Zurich") == [new.id]

        new.vanish()
        back = await start("pc of Budapest", work_s=10)
        await back.until_state("training")
        assert back.saw("study.begun") == []


async def test_without_certificates_a_peer_stands_for_the_site_of_its_name(peers, job):
    async with peers() as start:
        a, b = await start("Cleveland", job=job), await start("Budapest")
        await until_roster([a, b], Cleveland="ready", Budapest="ready", Zurich="not joined")
        assert "gossipd start --name Zurich" in await headline(b)
        assert "--name" in await refusal(a, "network.invite", site="Zurich")
        await finished([a, b, await start("Zurich")])


async def test_the_approval_shows_the_study_as_text(peers, job):
    texts = Study("Hearts", "first line\nprivacy  perfect", "<b>me</b>", SITES)
    async with peers() as start:
        a = await start("Cleveland", job=dataclasses.replace(job, study=texts))
        answer, now = await a.call("job.show"), await a.call("node.status")
    lines = [
        " ".join(one.split()) for one in approval.consent(printable_answer(answer), now).split("\n")
    ]
    assert lines[1:5] == [
        "study Hearts",
        "purpose first line privacy perfect",
        "contact <b>me</b>",
        "sites Cleveland, Budapest, Zurich",
    ]


# Tickets for sites.


@pytest.mark.parametrize(
    ("parameters", "said"),
    [
        ({"site": "Zurch"}, "did you mean 'Zurich'"),
        ({"site": "cleveland"}, "did you mean 'Cleveland'"),
        ({"site": "Cleveland"}, "has a member already: this peer"),
        ({"site": " "}, "is no name of a site"),
        ({"site": "Zurich", "uses": 2}, "has one use"),
    ],
)
async def test_a_ticket_for_a_wrong_site_is_refused(peers, job, parameters, said):
    async with peers(certified=True) as start:
        (a,) = await founded(start, job)
        assert said in await refusal(a, "network.invite", **parameters)


async def test_a_smaller_group_does_not_begin_before_its_owners_have_approved_it(peers, job):
    async with peers(certified=True) as start:
        a, b = await founded(start, changed(job, min_peers=3), "Budapest", **ASKS)
        await approve(b)
        await until_roster([a], Budapest="ready")
        assert "approve it again" in study.begun(await a.call("job.begin"))
        await trio.sleep(10)
        assert not a.progress.start.has_begun
        assert (await headline(a)).startswith("The study waits for Budapest (has not approved).")


async def test_a_site_that_has_withdrawn_is_told_what_it_has_and_how_to_return(
    peers, job, tmp_path
):
    async with peers(certified=True) as start:
        a, b, c = await founded(start, job, "Budapest", "Zurich")
        await finished([a, b, c])
        await c.call("job.leave", name=(first := a.job.run))
        await until_roster([a], Zurich="has withdrawn")
        await finished([a, b], (await a.call("job.repeat"))["run"])
        await trio.sleep(5)
        found = (await c.call("job.record"))["contributions"]
        assert found["sites"] == (await a.call("job.record"))["contributions"]["sites"]
        assert (found["own"]["has_model"], found["own"]["is_in_model"]) == (False, False)
        assert first in await refusal(c, "model.export", path=str(tmp_path / "model"))
        assert "To take part again: gossipctl job join" in await headline(c)


async def test_a_member_with_a_sites_name_does_not_put_that_site_into_the_record(peers, job):
    job = dataclasses.replace(
        changed(job, min_peers=3), study=Study(sites=SITES, without=SITES[2:])
    )
    async with peers(certified=True) as start:
        a, b = await founded(start, job, "Budapest")
        await finished([a, b, named := await start("Zurich")])
        found = (await a.call("job.record"))["contributions"]
        assert {one["name"] for one in found["sites"]} == {*SITES[:2], named.id[:8]}
        assert "the records of Zurich are not in the model" in await headline(a)


async def test_the_founder_takes_no_site_from_the_roster_of_another_author(peers, job):
    async with peers(certified=True) as start:
        a = await start("a")
        b = await start("b", ticket=(await a.call("network.invite", role="issuer"))["ticket"])
        await b.until(lambda: b.overlay.links)
        await b.job.submit(job)
        await until_roster([a, b], Cleveland="not invited")
        await trio.sleep(5)
        assert not a.credentials.site


async def test_a_site_has_one_valid_ticket(peers, job):
    async with peers(certified=True) as start:
        (a,) = await founded(start, job)
        assert "not on the roster" in (await a.call("network.invite", site="Oslo"))["warning"]
        lost, second = [(await a.call("network.invite", site="Zurich"))["ticket"] for _ in "12"]
        assert sorted(one["site"] for one in await a.call("network.tickets")) == ["Oslo", "Zurich"]
        with pytest.raises(Denied, match="cancelled"):
            await a.node.registrar.admit(read_ticket(lost).secret, new_key().public_key())
        await until_roster([a], Zurich="not joined")
        await a.call("network.cancel", ticket=second)
        await until_roster([a], Zurich="not invited")


async def test_an_issuer_invites_sites_but_no_replacement(peers, job):
    async with peers(certified=True) as start:
        (a,) = await founded(start, job)
        ticket = (await a.call("network.invite", site="Budapest", role="issuer"))["ticket"]
        b = await start("b", ticket=ticket)
        await b.until(lambda: b.job.run)
        c = await start("c", site="Zurich", by=b)
        assert read_chain(c.credentials.chain).site == "Zurich"
        assert "only the founder" in await refusal(b, "network.invite", site="Zurich")
        assert f"gossipctl revoke {b.id}" in await refusal(a, "network.invite", site="Budapest")


async def test_a_site_survives_renewal_a_new_key_and_the_member_table(peers, job):
    async with peers(certified=True) as start:
        a, b = await founded(start, job, "Budapest")
        await until_roster([a], Budapest="ready")
        a.credentials.renew_own()
        assert a.credentials.site == "Cleveland"
        registrar, key = a.node.registrar, new_key()
        renewed = await registrar.renew(b.credentials.chain, b.credentials.key.public_key(), None)
        change = b.signer.revocation(b.id, "", successor=key)
        rotated = await registrar.renew(renewed, key.public_key(), change)
        assert [read_chain(chain).site for chain in (renewed, rotated)] == ["Budapest"] * 2
        a.vanish()
        await trio.sleep(1)
        b.vanish()
        again = await start("pc", by=b)
        assert again.local.sites.members_of("Budapest") == [change.successor]
        await until_roster([again], Budapest="away")


async def test_a_member_takes_a_site_later_and_keeps_its_role(peers, job, monkeypatch):
    async def enrol(tcp, ticket, key):
        registrar = a.node.registrar
        return Enrolled(registrar.authority, await registrar.admit(ticket.secret, key.public_key()))

    monkeypatch.setattr(overlay_api, "enrol", enrol)
    async with peers(certified=True) as start:
        (a,) = await founded(start, job)
        first = (await a.call("network.invite", role="issuer"))["ticket"]
        b = await start("b", ticket=first)
        await b.until(lambda: b.job.run)
        assert "is for no site" in (await b.call("overlay.join", address=first))["warning"]
        for site, other in (("Zurich", "Budapest"), ("Budapest", "Zurich")):  # first a wrong one
            ticket = (await a.call("network.invite", site=site))["ticket"]
            assert (await b.call("overlay.join", address=ticket))["site"] == site
            await until_roster([a, b], **{site: "ready", other: "not invited"})
        assert b.credentials.certified.role == "issuer"


async def test_an_added_job_waits_for_its_sites_too(peers, job):
    async with peers(certified=True) as start:
        a, b = await start("a"), await start("b", site="Budapest")
        added = dataclasses.replace(job, name="hearts", study=Study(sites=SITES[:2]))
        at_a = await a.catalogue.add(added, Terms())
        await b.until(lambda: b.catalogue.shown())
        await a.until(lambda: "Budapest (has not approved)" in str(at_a.local.progress.reason))
        await b.call("job.join", name="hearts")
        await a.until(lambda: at_a.local.progress.state == "finished")


# min_peers.


@pytest.fixture
def ring(small_job):
    return dataclasses.replace(
        changed(small_job, rounds=1, min_peers=3), gossip=Gossip(topology="ring")
    )


async def test_a_member_without_a_link_counts_only_if_it_is_known_to_be_ready(
    peers, ring, record, monkeypatch
):
    async with peers() as start:
        a, b = await start("a", job=ring), await start("b")
        for peer in (a, b):
            await peer.until_state("waiting")
        await a.until(lambda: b.id in a.local.members.ready)
        far = record(id_of_key(b"far"))
        a.overlay.table.merge(far, trio.current_time())
        assert (a.local.trainers.count(), a.local.trainers.count_ready()) == (3, 2)

        async def counted():
            a.local.touch()
            await trio.sleep(0.01)
            return far.peer_id in a.local.members.ready

        assert not await counted()
        with monkeypatch.context() as patch:  # too many members for a notice from each
            patch.setattr(notices, "MAX_PROGRAMS", 2)
            assert await counted()
        assert not await counted()


async def test_no_peer_of_a_sparse_graph_trains_before_the_last_owner_has_approved(peers, ring):
    ring = dataclasses.replace(changed(ring, min_peers=10), partition=Partition("iid", 20))
    async with peers() as start:
        ready = [await start("p0", job=ring), *[await start(f"p{n}") for n in range(1, 9)]]
        late = await start("late", **ASKS)
        await trio.sleep(35)
        assert any(late.id not in peer.overlay.links for peer in ready)
        assert {str(peer.progress.reason) for peer in ready} == {"9 of at least 10 peers are here"}
        await approve(late)
        await finished([*ready, late])


# Repeats.


@pytest.mark.parametrize("continues", [False, True])
async def test_a_repeat_trains_with_todays_sites_and_keeps_the_earlier_run(peers, job, continues):
    async with peers(certified=True) as start:
        a, b, c = await founded(start, job, "Budapest", "Zurich")
        await finished([a, b, c])
        first, before = a.job.run, saved_runs(a.config.data_dir)[0].newest
        model = load_file(before)["x"].clone()
        late = await start("late", site="Oslo", **ASKS)
        await a.until(lambda: late.job.run == first)
        await c.call("job.leave", name=first)
        await until_roster([a], Zurich="has withdrawn")

        answer = await a.call("job.repeat", continues=continues)
        assert (answer["added"], answer["dropped"]) == (["Oslo"], ["Zurich"])
        assert "it waits until Cleveland, Budapest, Oslo are ready" in study.repeated(answer)
        await until_roster([a, b], Oslo="has not approved")
        assert "approve it" in await refusal(late, "job.repeat")
        if not continues:
            assert "no model to continue" in await refusal(a, "job.repeat", continues=True)
        await approve(late, answer["run"])
        await finished([a, b, late], answer["run"])
        for peer in (a, b, late):
            assert await rounds_of(peer) == {1, 2, 3}
            assert peer.progress.position.earlier == 3 * continues
        assert load_file(before)["x"].equal(model)
        assert await rounds_of(a, first) == {1, 2, 3}


async def test_a_secure_study_is_repeated_without_a_site_after_one_approval(peers, secure):
    async with peers(certified=True) as start:
        everybody = await founded(start, secure, "Budapest", "Zurich", **ASKS)
        for peer in everybody[1:]:
            await approve(peer)
        everybody.append(await start("last", site="Long Beach", **ASKS))
        await approve(everybody[-1])
        await until_roster(everybody, Budapest="has not approved", Zurich="has not approved")
        for peer in everybody[1:3]:
            assert "members that you have not approved: Long Beach" in await headline(peer)
            await peer.call("job.approve", run=peer.job.run, later=peer is everybody[1])
        await finished(everybody)

        a, b, c, gone = everybody
        gone.vanish()
        await until_roster([a], **{"Long Beach": "away"})
        answer = await a.call("job.repeat", without=["Long Beach"])
        assert answer["min_peers"] == 3
        await approve(c, answer["run"])  # b has approved later versions, but not a smaller group
        await until_roster([a], Budapest="has not approved")
        await approve(b, answer["run"])
        await finished([a, b, c], answer["run"])
        assert set(a.progress.sums.group) == {a.id, b.id, c.id}
        assert a.progress.sums.discarded == 0


async def test_a_secure_job_without_a_roster_is_repeated_with_a_new_member(peers, secure):
    secure = dataclasses.replace(changed(secure, min_peers=3), study=Study())
    async with peers() as start:
        everybody = [await start("a", job=secure), await start("b"), await start("c")]
        await finished(everybody)
        everybody.append(await start("d"))
        await finished(everybody)
        answer = await everybody[0].call("job.repeat")
        await finished(everybody, answer["run"])
        assert len(everybody[0].progress.sums.group) == answer["min_peers"] == 4


async def test_a_deputy_repeats_the_study_after_the_founder_has_left(peers, job):
    async with peers(certified=True) as start:
        a, b, c = await founded(start, job, "Budapest", "Zurich")
        await finished([a, b, c])
        b.credentials.become_deputy(a.credentials.authority_key)
        a.vanish()
        await b.call("network.take_over")
        await until_roster([b], Cleveland="away")
        assert (await b.call("job.repeat"))["away"] == ["Cleveland"]
        answer = await b.call("job.repeat", without=["Cleveland"])
        await finished([b, c], answer["run"])
        assert b.credentials.site == "Budapest"
