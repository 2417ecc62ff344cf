import pytest

from tests.learner.exchange.sums.members import Member


@pytest.fixture
def members(configure, tmp_path):
    """The learners of a job's first parts: members(job, count=3, run="run")."""

    def make(job, count=3, run="run", **changes):
        folders = [str(tmp_path / f"peer-{part}" / run) for part in range(count)]
        return [
            Member(configure(job, part, checkpoint_dir=folder, **changes), f"member-{part}")
            for part, folder in enumerate(folders)
        ]

    return make
