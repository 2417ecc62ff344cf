"""The drafted penalty for tables with several rows a patient."""

import tomllib

import numpy
import pytest

from gossipd_study.drafts.drafted_job import draft_job
from learner.job.columns import OwnTable


@pytest.mark.parametrize(
    ("same_inputs", "same_outcome", "penalty"),
    [(True, True, 160), (True, False, 40), (False, True, 40)],
)
def test_the_penalty_grows_only_if_a_patients_rows_repeat_each_other(
    tmp_path, same_inputs, same_outcome, penalty
):
    random = numpy.random.default_rng(0)
    x, y = (
        random.normal(size=200).repeat(4) if is_same else random.normal(size=800)
        for is_same in (same_inputs, same_outcome)
    )
    rows = [f"P{n // 4},{x[n]:.2f},{'yes' if y[n] > 0 else 'no'}" for n in range(800)]
    (tmp_path / "visits.csv").write_text("\n".join(["patient_id,marker,ill", *rows, "P0,,no"]))
    job = tomllib.loads(draft_job(f"csv:{tmp_path}/visits.csv", ["ill"], "", OwnTable(), 2))
    assert job["data"]["columns"]["patient_id"]["kind"] == "group"
    assert job["optimizer"]["penalty"] == penalty
