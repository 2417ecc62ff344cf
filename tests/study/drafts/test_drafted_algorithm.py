"""`init` drafts scaffold only where the benchmarks show a gain."""

import pytest

from gossipd_study.drafts.drafted_job import draft_job
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml


@pytest.mark.parametrize(
    ("columns", "options", "algorithm"),
    [
        (["question"], {}, "scaffold"),
        (["question"], {"secure_aggregation": True}, "scaffold"),
        (["question"], {"sites": ["north", "south", "west"]}, "qg-dsgdm"),
        (["question", "amount"], {}, "qg-dsgdm"),
        (["amount"], {}, "qg-dsgdm"),
    ],
)
def test_only_words_without_a_base_get_scaffold(tmp_path, columns, options, algorithm):
    lines = [",".join([*columns, "topic"])]
    for row in range(80):
        cells = {
            "question": f"why was my card number {row} declined at the shop on day {row % 7}",
            "amount": f"{row * 37 % 101 / 4}",
        }
        lines.append(",".join([*(cells[name] for name in columns), ("card", "fee")[row % 2]]))
    (tmp_path / "own.csv").write_text("\n".join(lines))
    text = draft_job(f"csv:{tmp_path}/own.csv", ["topic"], "", OwnTable(), 3, **options)
    assert job_from_toml(text, source="job.toml").algorithm.name == algorithm
