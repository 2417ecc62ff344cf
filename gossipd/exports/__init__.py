"""Code for exported models.

- `loading`, `finding` and `with_base` implement `gossipd.load`, including the search for the
  pretrained encoder (the *base*) that a model's file may name;
- `hugging_face` and `archive` let a training script's model be exported as a folder that
  transformers or PEFT loads.
"""
