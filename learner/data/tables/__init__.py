"""Matches an owner's table with the job's columns, and converts it to samples. No torch.

Start at `source`, then read `matching`, `converting` and `samples`. The folder `files` reads the
file into a `Table`, a long one perhaps in chunks of rows. `learner.data` has further terms.

The data:
- `Cells` is one column as it was read. It has either `numbers`, or its distinct `texts` and, in
  `places`, the index of each row's text. `counts` has the number of rows of each text, and
  `written` is the column as it stands in the file.
- A `Column` is what the job says about a column: its kind, and its scale (`typical` and `spread`).
  A spread of 0 means that the job has no scale. `predict` is set for an outcome.
- `name` is a column's name in the job, `here` is its heading, and `pairs` maps names to headings.
- `own` has the owner's settings for the table. They include the owner's *words*: the table's
  spellings of the job's values, such as "F" for "female".
- A *value label* says what a code means, such as 1 = "female".

The result is a `MatchedTable` (always called `fitted`), with the converted columns and these
findings:
- a *problem* keeps the peer from training, and a note only informs the owner;
- a *question* is a doubt that only the owner can settle;
- a *stop* says that so much is left out that the model would be biased;
- `account` lists all data that are left out or changed.

`rules` is `gossipd.inputs.columns`, which parses single cells. Its `folded` normalizes a text, so
that "Home" equals "home", and "1.0" equals "1". MOSTLY (0.9) is the fraction that counts as nearly
all rows.
"""
