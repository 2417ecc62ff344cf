"""`gossipd lab run` with a program. Arguments: pairs of a working folder and an experiment."""

import contextlib
import io
import json
import sys

try:
    from learner.experiments import __main__ as lab

    STORE = []
except ImportError:  # 0410fba, which stores only together with a plot, and that takes long
    from learner.lab import __main__ as lab

    STORE, lab.plot = ["--out", "lab-results"], lambda *arguments: None

OBSERVED = {}
for folder, file in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
    with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()) as printed:
        status = lab.main(["run", file, *STORE, "--workers", "1", "--json"])
    OBSERVED[file] = json.loads(printed.getvalue()) if status == 0 else {"refused": status}
