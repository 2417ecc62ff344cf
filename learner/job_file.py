"""An alias of `learner.job.reading`, for programs that import it by its old name."""

from learner.job.reading import (
    job_from_file,
    job_from_json,
    job_from_table,
    job_from_toml,
    read_table,
)

__all__ = ["job_from_file", "job_from_json", "job_from_table", "job_from_toml", "read_table"]
