"""The types of the control API's results, errors and events, in a module for each subject. The
*control API* is the JSON-RPC interface through which programs such as `gossipctl` use a daemon.

The daemon builds values of these types, and clients read them. The method `rpc.discover` and the
manual's reference are generated from the types.

Rules kept here:
- these modules import only the standard library and each other;
- an object is a `TypedDict` with a docstring and a name that no other one has;
- each key is `Annotated` with its meaning and unit;
- a key that can be missing is `NotRequired`;
- a number that can be NaN or infinite is `float | None`, because JSON has null in their place;
- a released key keeps its name, type and meaning. Later releases add keys, so a `Literal` is only
  for values to which none will be added.
"""
