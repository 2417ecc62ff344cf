"""Owners are told wherever mean gradients leave their machine."""

from dataclasses import replace

import pytest

from cli.control.privacy import privacy, sent
from daemon.advice.consent import terms
from daemon.advice.consent_summary import summary
from daemon.advice.secure_sums import promises
from learner.job.reading import job_from_table
from learner.job.settings import Algorithm, Privacy
from tests.daemon.advice.test_consent_summary import shown

pytestmark = pytest.mark.gate


@pytest.mark.parametrize("algorithm", ["scaffold", "dpsgd"])
def test_the_approval_names_them(algorithm):
    table = {"model": {"name": "script"}, "privacy": {"secure_aggregation": True}}
    job = job_from_table(table | {"algorithm": algorithm}, source="test")
    leaves = terms(shown(job), 2)["What leaves this machine"]
    for text in (leaves, summary(shown(job)), promises(job, {}, "")):
        assert ("mean gradient" in str(text)) == (algorithm == "scaffold")


@pytest.mark.parametrize(
    ("algorithm", "carrier"), [("scaffold", "round"), ("scaffold", "share"), ("dpsgd", "round")]
)
async def test_the_record_counts_them_and_the_attack_admits_that_it_does_not(
    peers, small_job, algorithm, carrier
):
    job = replace(
        small_job,
        algorithm=Algorithm(algorithm),
        training=replace(small_job.training, rounds=10, min_peers=3),
        privacy=Privacy(secure_aggregation=carrier == "share"),
    )
    async with peers() as start:
        ann = await start("ann")
        for name in ("bob", "cat"):
            await start(name)
        await ann.until(lambda: len(ann.overlay.links) == 2)
        await ann.job.submit(job)
        await ann.until_state("finished")
        record = await ann.call("privacy.sent")
        status = await ann.call("privacy.show")

    def messages(kind):
        return sum(row["messages"] for row in record["sent"] if row["what"] == kind)

    has_gradients = algorithm == "scaffold"
    assert messages(carrier) >= 20
    assert messages("gradient") == (messages(carrier) if has_gradients else 0)
    assert ("mean gradient" in sent(record)) == has_gradients
    text = privacy(status | {"spent": 0.0, "spent_by_job": 0.0})
    assert ("mean gradients" in text) == has_gradients


def test_the_approval_says_who_gets_gradients_and_times():
    job = job_from_table({"model": {"name": "script"}, "algorithm": "scaffold"}, source="test")
    answer = shown(job) | {"has_plan": True}
    for text in map(str, (terms(answer, 2), summary(answer))):
        assert "any recipient can become a partner" in text
        assert "the times of your steps" in text
    tracking = shown(job_from_table({"algorithm": "gt"}, source="test"))
    assert "the model and gradients" in str(terms(tracking, 2))


@pytest.mark.parametrize("count", [2, 3])
def test_a_list_of_what_was_sent_says_when_it_is_cut(monkeypatch, count):
    monkeypatch.setattr("cli.control.privacy.MAX_SENT", 3)
    row = {"hour": 1, "name": "bob", "run": "", "what": "probe", "messages": 1, "bytes": 9}
    assert ("only the newest 3 entries" in sent({"sent": [row] * count})) == (count == 3)
