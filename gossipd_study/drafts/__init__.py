"""`gossipd init` and `gossipd data check`: draft a job from an owner's data, and report on them.

Where to begin reading:
- `drafted_job` writes job.toml, from what `from_table` or `from_pictures` finds in the data;
- `check` reports what a model will see of data, and whether they fit a job;
- `proposals` matches another owner's table with a job, and makes the views of the page;
- `answers` is how the daemon and the command line call these, in a child process.

All members read the job, so each figure in it must rest on at least `least` records.

A job describes each column with a `Column` (`learner.job.columns` explains its keys):
- Its kind is number, date, yes/no, category, text or picture. The model does not read the kinds
  "group" (the id of a group of records) and "left out".
- Its scale is `typical` and `spread`, the rounded mean and standard deviation. A *measurement* is a
  number or date with more than two values.
- A *value* is the job's, such as "female". An owner's cells have a *text* or *word* for it, such as
  "F". Its *share of the rows* is the fraction that has it.
- A codebook gives each *code* in the cells, such as 2, a *label*, such as "dead".

Names that many modules use:
- A `Draft` is one proposed column, with remarks for the founder. `drafts` has them by their names
  in the job, whereas `predict` and a `Table` have headings.
- `own` is the owner's settings for reading the data.
- `counts` maps each text of a column to its number of rows, and `filled` leaves out missing values.
- `fit` trains nothing. It converts a table to numbers as training does, and empties that table.
- An `Account` lists the *losses*: data that the model will not see.
- `Unclear` is the error that asks the owner to correct or decide something.
"""
