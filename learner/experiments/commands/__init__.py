"""The commands of `gossipd lab`."""

from pathlib import Path

EXIT_REFUSED = 1
EXIT_USAGE = 2
STORE = Path("lab-results")  # where results are kept
# How `gossipd lab line` names a stored model.
MODEL_HELP = (
    "RUN:PEER for a peer's model before the exchange, RUN for the average model; @ROUND behind it"
    " for another round than the last: 3:0@6"
)
