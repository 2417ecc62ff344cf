"""Implements `gossipd lab split`: shows how a job divides its data set among the peers."""

from __future__ import annotations

import argparse
import json

from learner.data import dataset as data
from learner.data import partition
from learner.job.reading import job_from_file


def split(arguments: argparse.Namespace) -> int:
    """Print the split, and draw it. Returns the exit status."""
    job = job_from_file(arguments.file)
    dataset = data.load_job(job, "", arguments.data_dir)
    report = partition.report(dataset, job.partition, job.seed)
    print(json.dumps(report.as_dict()) if arguments.json else report)
    if arguments.png:
        report.plot(arguments.png)
    return 0
