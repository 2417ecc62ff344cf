"""Loads exported models, and describes a script's model for an export.

- `loading` implements `gossipd.load`. For a model with a base, `finding` searches for the base's
  files, and `with_base` makes the predictions;
- `hugging_face` and `archive` let a script's model be exported as a folder that transformers or
  PEFT loads.
"""
