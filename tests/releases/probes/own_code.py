"""The probes `jobs` and `names` in one process. Arguments: the file of cases, then the names."""

import runpy
import sys
from pathlib import Path

_, commit, cases, *names = sys.argv
OBSERVED = {}
for probe, arguments in (("jobs", [cases]), ("names", names)):
    if not arguments:  # the probe of names runs only with the last release and today's program
        continue
    sys.argv = [probe, commit, *arguments]
    OBSERVED[probe] = runpy.run_path(str(Path(__file__).with_name(f"{probe}.py")))["OBSERVED"]
