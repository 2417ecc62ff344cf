"""Reads a file of any format into a `Table` of cells. Nothing here knows a job.

Start at `reading`, which chooses the module for the format, and at `cells`.

Terms:
- `Packed` is the file, which may be compressed. A format's module turns it into `Contents`, which
  has `Cells` for each column: numbers, or distinct texts and each row's *place* (index) among them.
- `Unclear` is the error for data that can be read in two ways or in none. Its message is for the
  owner, and so is a note, which says how the file was read. A `LeftOutNote` says what is left out.
- The *header* is the line of column names, and a *preamble* is the titles and other lines above it.
  A row's *width* is its number of cells.
- A text file's `Form` says how it is written: its encoding, separator, header and column types.
- A quotation mark is *stray* if it is plain text, and does not quote a cell.
- To save memory, a long file can be read as an evenly spaced *sample of rows*, and then in *chunks*
  of rows. A *block* is what pyarrow reads at once.

MOSTLY (0.9) is the fraction that counts as nearly all cells. Versions of the preparation have
names, such as WHOLE, SPACED and SUBHEADINGS (`gossipd.inputs.preparation`).
"""
