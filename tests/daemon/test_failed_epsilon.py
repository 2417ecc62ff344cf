"""Owners are told of stored private runs that an earlier release has augmented."""

from dataclasses import replace

import pytest

from cli.control.privacy import privacy
from daemon.job.training import failed_epsilon
from gossipd_study.report import privacy as report
from gossipd_study.report.facts import Facts
from learner.job.settings import Privacy, Training
from learner.privacy import budget

TOLD = "ε did not hold"


@pytest.mark.parametrize(
    ("augment", "is_old"), [(("shift",), True), (("shift",), False), ((), True)]
)
async def test_privacy_doctor_and_report_name_the_run(
    peers, small_job, monkeypatch, augment, is_old
):
    monkeypatch.setattr(budget, "_epsilon", lambda steps, _: sum(r / n * k for n, r, k in steps))
    job = replace(
        small_job,
        data=replace(small_job.data, augment=augment),
        privacy=Privacy("records"),
        training=Training(rounds=1, local_steps=1, min_peers=1),
    )
    async with peers() as start:
        one = await start("a", job=job)
        await one.until_state("finished")
        run = one.progress.run
        if is_old:
            one.store.put({failed_epsilon.SOUND + run: ""})
            await failed_epsilon.mark_if_new(one.store, one.config.data_dir, run, job)  # upgraded
        await one.job.spreader.submit(replace(job, privacy=Privacy()))
        await one.until(lambda: one.progress.run != run and one.progress.state == "finished")

        async def reported(name):
            record, shown = await one.call("job.record", run=name), await one.call("job.show")
            return str(report.privacy(Facts(name, "", shown, {}, [], record, spent=1.0)))

        texts = [
            privacy(await one.call("privacy.show") | {"spent": 1.0, "spent_by_job": 0.0}),
            str(await one.call("node.doctor")),
            await reported(run),
        ]
        for text in texts:
            assert (f"{TOLD} in run {run}" in text) == (is_old and bool(augment))
        assert one.progress.run not in await reported(one.progress.run)
