"""The laboratory: it simulates all peers of a job in one process, with the network's algorithms.

    from learner.job.reading import job_from_table
    from learner.lab import run

    job = job_from_table({"algorithm": "gtadam", "partition": {"parts": 16}}, source="here")
    outcome = run(job)
    print(outcome.accuracy, outcome.rounds[-1].distance)

The models are the rows of a matrix X, and mixing is `W @ X`. Equal seeds give equal results.
"""

from learner.lab.conditions import Conditions
from learner.lab.experiment import Experiment, Line, Spec, load, outcomes, specs, table
from learner.lab.federated import Federation
from learner.lab.liars import Liars
from learner.lab.run import Figures, Outcome, build, measure, run
from learner.lab.script_run import run_script
from learner.lab.scripts.script import Script
from learner.lab.weights import Weights

look = measure  # the first name of `measure`, for programs that import it

__all__ = [
    "Conditions",
    "Experiment",
    "Federation",
    "Figures",
    "Liars",
    "Line",
    "Outcome",
    "Script",
    "Spec",
    "Weights",
    "build",
    "load",
    "look",
    "measure",
    "outcomes",
    "run",
    "run_script",
    "specs",
    "table",
]
