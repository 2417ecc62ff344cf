"""The types of the control API's results, errors and events, in a module for each subject.

The daemon builds values of these types, and clients such as `gossipctl` read them over JSON-RPC.
The method `rpc.discover` and the manual's reference are generated from the types, so their
docstrings and annotations are texts for users.

Rules kept here:
- these modules import only the standard library and each other;
- an object is a `TypedDict` with a docstring and a name that no other one has;
- each key is `Annotated` with its meaning and unit;
- a key that can be missing is `NotRequired`;
- a number that can be NaN or infinite is `float | None`, because JSON has null in their place;
- a released key keeps its name, type and meaning. Later releases add keys, so a `Literal` is only
  for values to which none will be added.
"""
