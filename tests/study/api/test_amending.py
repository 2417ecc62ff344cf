"""Amendments, and the runs that they leave."""

import json

import pytest
import trio

from cli.control.runs import runs
from daemon.config.settings import default_config_file
from daemon.control.errors import RpcError, refused
from gossipd_study.api.steps import next_version
from tests.study.api.page_sites import SETTLE_S, open_study_fixture, ward  # noqa: F401


async def test_a_discarded_amendment_changes_nothing(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        await north.call("steps.amend", step="study", form={"outcome": "smoker"})
        await north.crash()
        await north.start()
        assert (await north.status())["step"] == "study"
        await north.call("steps.cancel")
        assert [run["number"] for run in await north.runs()] == [1]
        assert (await north.call("steps.amend"))["form"]["outcome"] == "disease"


async def test_misspelt_sites_are_renamed_and_lose_their_invitations(open_study):
    async with open_study() as study:
        north = await study.found("Nroth", "Suoth", "West")
        await north.call("steps.invite", address="127.0.0.1")
        with pytest.raises(RpcError, match="West is another site"):
            await north.amend(sites=["West", "South"])
        await north.call("steps.cancel")
        await north.amend(sites=["North", "South", "West"])
        states = {site["name"]: site["state"] for site in (await north.status())["sites"]}
        assert states == {"North": "ready", "South": "not invited", "West": "not joined"}
        assert len(await north.peer.node.registrar.tickets()) == 1


async def test_the_page_does_not_lift_an_operators_requirement(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West", secure_aggregation=True)
        default_config_file().parent.mkdir(exist_ok=True)
        default_config_file().write_text("[privacy]\nsecure_aggregation = true")
        with pytest.raises(RpcError, match="Your site requires secure aggregation"):
            await north.amend(secure_aggregation=False)
        assert north.peer.job.board.limits.only_masked
        assert north.peer.job.posted.version == 1


async def test_a_partner_reads_the_difference_and_keeps_matching_and_answer(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", kinds={"weight": "left out"})
        table = ward("South").replace("age,weight", "x1,x2")
        south = await study.join("South", table, age={"heading": "x1"})
        await south.approve(later=True)
        await study.finish()
        (first,) = await south.runs()
        assert first["answer"]
        with pytest.raises(RpcError, match="Ask the founder"):
            await south.call("steps.amend")

        await north.amend(outcome="smoker", kinds={}, title="Lungs")
        status = await south.status()
        assert (status["step"], status["unmatched"]) == ("approve", ["weight"])
        changes = (await south.call("steps.approval"))["changes"]
        assert changes == [
            "The outcome is now “smoker”, and was “disease”.",
            "New columns: “weight”.",
            "Title: “Hearts” → “Lungs”.",
        ]
        assert (await south.runs())[1] == first | {"is_current": False}
        await south.call("steps.rematch")
        await south.call("steps.match", columns={"weight": {"heading": "x2"}})
        await south.call("steps.use")
        await study.finish()
        assert (await south.runs())[0]["changes"] == changes
        text = runs(await south.call("job.runs"))
        assert text.startswith("Run 2, ")
        assert f"gossipctl report {first['run']}" in text

        await south.call("model.delete", runs=[first["run"]])
        assert (await south.runs())[1]["answer"] == first["answer"]


async def test_columns_that_a_partner_has_matched_or_lacks_can_be_dropped(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        table = ward("South").replace("age,weight", "x1,x2")
        south = await study.join("South", table, age={"heading": "x1"}, weight={"unmeasured": True})
        await north.amend(kinds={"age": "left out", "weight": "left out"})
        assert (await south.call("steps.rematch"))["match"]["fits"]
        await south.call("steps.use")
        await study.finish()
        await north.amend(kinds={})
        await study.finish()


async def test_another_outcome_that_one_patient_lacks_is_a_change_of_records(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", statistics=True)
        south = await study.join("South", ward("South") + "\n50,80.0,,yes")
        await study.finish()
        await north.amend(outcome="smoker")
        assert "differ by 1 record" in (await south.call("steps.approval"))["warnings"][0]


async def test_budgets_add_up_and_dropping_the_noise_is_asked(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", epsilon=3)
        south = await study.join("South")
        await study.finish()
        await north.call("steps.amend", form={"outcome": "smoker"})
        assert "adds to that of 1 earlier run" in str(await north.call("steps.review"))
        await north.call("steps.submit")
        await trio.sleep(SETTLE_S)
        assert "adds to that of 1 earlier run" in str(await south.call("steps.approval"))
        assert (await south.runs())[1]["answer"]
        await south.approve(later=True)
        await north.amend(epsilon=0)
        assert not north.peer.job.board.unapproved  # the founder's review has named it
        assert "privacy is turned off" in (await south.call("steps.approval"))["changes"][0]


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_masked_study_goes_on_after_losing_one_of_three_sites(open_study, is_replaced):
    async with open_study() as study:
        north = await study.found("North", "South", "West", secure_aggregation=True)
        south = await study.join("South")
        west = await study.join("West")
        await study.finish()
        await south.approve(later=True)
        await west.crash()
        await north.call("steps.repeat")
        await trio.sleep(6 * SETTLE_S)
        status = await north.status()
        assert (status["lost"], status["may"]["amend"]) == (["West"], True)

        sites = ["North", "South", "East"] if is_replaced else ["North", "South"]
        await north.amend(sites=sites, secure_aggregation=is_replaced)
        assert not north.peer.job.board.unapproved
        terms = await south.call("steps.approval")
        assert ("East is new" if is_replaced else "is turned off") in terms["changes"][0]
        assert "West. Subtracting the two runs" in " ".join(terms["warnings"])
        await north.crash()
        await north.start()
        if is_replaced:
            await study.join("East")
        await study.finish()
        assert (await south.runs())[0]["sites"] == sites


async def test_a_partner_without_links_does_not_call_a_running_site_away(open_study):
    async with open_study() as study:
        await study.found("North", "West", "South")
        await study.join("West")
        south = await study.join("South")
        await south.approve()
        study.start.cut_off("South")
        await trio.sleep(6 * SETTLE_S)
        status = await south.status()
        assert status["sentence"] == "North cannot be reached."
        assert "West" not in status["advice"]
        assert status["sites"][1]["state"] == "not known"


async def test_a_study_without_a_model_does_not_speak_of_training(open_study):
    async with open_study() as study:
        plan = {"outcome": "age", "regression": "poisson", "exposure": "weight"}
        north = await study.found("North", "South", statistics=True, **plan)
        for method in ("steps.status", "train.pause", "train.stop", "train.start"):
            await north.call(method)
            await trio.sleep(1)
            status = await north.status()
            assert not status["study"]["has_model"]
            assert "train" not in (status["sentence"] + status["advice"]).lower()


def column_of(state, name):
    return next(column for column in state["match"]["columns"] if column["name"] == name)


async def use_factor(site, factor):
    await site.call("steps.match", columns={"weight": {"factor": factor}})
    await site.call("steps.use")


@pytest.mark.parametrize("stage", ["matched", "approved", "withdrawn", "matching"])
async def test_a_factor_does_not_outlive_the_studys_unit(open_study, stage):
    async with open_study() as study:
        north = await study.found("North", "South", "West", units={"weight": "kg"})
        south = await study.join("South", weight={"factor": 0.9}, age={"factor": 1.1})
        if stage in ("approved", "withdrawn"):
            await south.approve(later=True)
        if stage == "withdrawn":
            await south.call("job.withdraw")
        if stage == "matching":
            await south.call("steps.rematch")
        await north.amend(units={"weight": "lb"})
        if stage == "matching":
            with pytest.raises(RpcError, match="have just changed"):
                await south.call("steps.use")
            await south.call("steps.cancel")

        for reopen in (south.choose, lambda: south.call("steps.rematch")):
            state = await reopen()
            assert not state["match"]["fits"]
            assert column_of(state, "age")["factor"] == 1.1
            assert column_of(state, "weight")["factor"] is None
            assert "Unit of “weight”: “kg” → “lb”." in column_of(state, "weight")["notes"]
            await south.call("steps.cancel")
            assert (await south.status())["unmatched"] == ["weight"]
            with pytest.raises(RpcError, match="changed since you matched"):
                await south.approve()
        await south.call("steps.rematch")
        await use_factor(south, 1)
        await south.approve()
        assert south.peer.node.config.data.matchings["hearts"]["factors"]["weight"] == 1


async def test_a_standing_approval_does_not_cover_a_return_to_the_earlier_unit(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West", units={"weight": "kg"})
        south = await study.join("South")
        await south.approve(later=True)
        await north.amend(units={"weight": "lb"})
        await south.call("steps.rematch")
        await use_factor(south, 1.1)
        await north.amend(units={"weight": "kg"})
        status = await south.status()
        assert (status["step"], status["unmatched"]) == ("approve", ["weight"])


async def test_a_founder_is_warned_of_their_own_factor(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", units={"weight": "kg"})
        await north.call("steps.rematch")
        await use_factor(north, 1.1)
        await north.call("steps.amend", form={"units": {"weight": "lb"}})
        assert "“weight” is still converted" in str(await north.call("steps.review"))


async def test_swapped_labels_are_quoted_and_matched_again(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", labels={"smoker": {"yes": "now", "no": "ex"}})
        south = await study.join("South", smoker={"values": {"yes": "no", "no": "yes"}})
        await south.approve()
        await north.amend(labels={"smoker": {"yes": "ex", "no": "now"}})
        assert (await south.status())["unmatched"] == ["smoker"]
        changes = (await south.call("steps.approval"))["changes"]
        assert "Meaning of “yes” in “smoker”: “now” → “ex”." in changes
        column = column_of(await south.call("steps.rematch"), "smoker")
        words = {value["value"]: value["yours"] for value in column["values"]}
        assert words == {"yes": "yes", "no": "no"}


async def test_a_further_study_with_fewer_sites_warns_of_subtraction(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West")
        south = await study.join("South")
        await study.join("West")
        await study.finish()
        added = await north.plan_further(title="Lungs", sites=["North", "South"])
        assert "West. Subtracting" in str(await north.call("steps.review", job=added))
        await north.call("steps.submit", job=added)
        await trio.sleep(SETTLE_S)
        assert "West. Subtracting" in str(await south.call("steps.approval", job=added, again=True))


class PowerCut(BaseException):
    """Ends a step without its handling of errors."""


@pytest.mark.parametrize("cause", ["operator", "summing", "refusal", "crash"])
async def test_an_amendment_that_is_not_posted_leaves_the_data(open_study, monkeypatch, cause):
    async def fail(job, amended, intent):
        raise PowerCut if cause == "crash" else refused("no")

    async with open_study() as study:
        north = await study.found("North", "South", "West", secure_aggregation=True)
        node = north.peer.node
        data = node.config.data
        uploads = list(north.folder.glob("uploads/*/*"))
        if cause == "operator":
            default_config_file().parent.mkdir(exist_ok=True)
            default_config_file().write_text("[privacy]\nsecure_aggregation = true")
        elif cause == "summing":
            monkeypatch.setattr(next_version, "is_summing", lambda job: True)
        else:
            monkeypatch.setattr(next_version, "post", fail)
        await north.call("steps.amend")
        await north.choose(ward("other", 150))
        with pytest.raises((RpcError, PowerCut)):
            await north.call("steps.submit", form={"secure_aggregation": False})
        assert (north.peer.node is node) == (cause in ("operator", "summing"))
        await north.crash()
        await north.start()
        if cause != "crash":
            assert north.peer.node.config.data.source == data.source
        await north.call("steps.cancel")
        assert north.peer.node.config.data == data
        assert list(north.folder.glob("uploads/*/*")) == uploads
        assert north.peer.job.board.limits.only_masked


async def test_a_masked_study_of_release_0_3_goes_on_with_two_sites(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West", secure_aggregation=True)
        await north.crash()
        file = north.folder / "uploads/steps.json"
        state = json.loads(file.read_text())
        file.write_text(json.dumps({key: state[key] for key in ("form", "draft", "in_use")}))
        await north.start()
        await north.amend(sites=["North", "South"], secure_aggregation=False)
        assert not north.peer.job.posted.job.privacy.secure_aggregation


async def test_a_partner_reads_which_settings_of_the_training_have_changed(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West")
        south = await study.join("South")
        await south.approve()
        table = (await north.call("job.show"))["job"]
        table["training"]["rounds"] = 7
        await north.peer.call("job.submit", job=table)
        await trio.sleep(SETTLE_S)
        assert "training: rounds 3 → 7" in str((await south.call("steps.approval"))["changes"])
