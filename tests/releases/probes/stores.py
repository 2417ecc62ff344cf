"""`gossipd lab run` with a program. Arguments: pairs of a working folder and an experiment."""

import contextlib
import io
import json
import sys

COMMIT = sys.argv[1]
STORE = []
if COMMIT == "0410fba":  # it stores only together with a plot, and that takes long
    from learner.lab import __main__ as lab

    STORE = ["--out", "lab-results"]
    lab.plot = lambda *arguments: None
elif COMMIT in ("10f101a", "0396abb", "f1725ee7", "eed4b687"):
    from learner.study import __main__ as lab
else:
    from learner.experiments import __main__ as lab

OBSERVED = {}
for folder, file in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
    with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()) as printed:
        status = lab.main(["run", file, *STORE, "--workers", "1", "--json"])
    OBSERVED[file] = json.loads(printed.getvalue()) if status == 0 else {"refused": status}
