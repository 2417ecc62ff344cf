"""The laboratory: it simulates all peers of a job in one process, with the network's algorithms.

    from learner.job.reading import job_from_table
    from learner.lab import run

    job = job_from_table({"algorithm": "gtadam", "partition": {"parts": 16}}, source="here")
    outcome = run(job)
    print(outcome.accuracy, outcome.rounds[-1].distance)

The models of n peers are the rows of a matrix X, [n, d], and their messages have m values each.
Mixing is `W @ X`, where a `Round` has the mixing matrix W. Equal seeds give equal results.

Start reading at `run`, and then at `rounds`. These terms are the laboratory's own:
- the *kind* of a run is "gossip", or a baseline: "local", "centralized" or "federated";
- the *conditions* are the simulated faults. With *churn*, peers join and leave. A *cut* divides the
  network into *sides*. On a *slow line*, one transfer takes longer than a round;
- *liars* are the Byzantine peers. *Added* liars are outside the graph, as further neighbours of
  every honest peer;
- a *peer batch* is one algorithm object with its trainer. Either one computes all peers at once, or
  each peer has its own.
"""

from learner.lab.conditions import Conditions
from learner.lab.experiment import Experiment, Line, Spec, load, outcomes, specs, table
from learner.lab.federated import Federation
from learner.lab.liars import Liars
from learner.lab.run import Figures, Outcome, build, measure, run
from learner.lab.script_run import run_script
from learner.lab.scripts.script import Script
from learner.lab.weights import Weights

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
    "measure",
    "outcomes",
    "run",
    "run_script",
    "specs",
    "table",
]
