"""Turns records into a model's inputs, by the same rules for training and for exported models.

Start reading at `columns` for tables, and at `pictures`. `networks` builds the built-in networks,
and `model_file` predicts with an exported model.

- An exported model's facts name the network, and say what its inputs and outputs mean and where it
  comes from.
- A *remark* is a text in brackets at the end of a column's name that is not a unit, as in
  "Death (30 days)".
- A *bucket* is an input into which words, or a category's unlisted values, are hashed.
- `white` is for pictures of more than 8 bits; 0 selects the default. The *ground* is the background
  behind a transparent picture.
"""
