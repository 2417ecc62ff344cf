"""Detects an installation without PyTorch, which can only relay."""

from importlib.util import find_spec

from gossipd.messages import Message, Remedy

NO_TORCH = Message(
    "PyTorch is not installed here",
    Remedy(
        "install gossipd again without --no-deps, or only relay with gossipd start --no-learner",
        page="install gossipd again, with all its packages",
    ),
)


def lacks_torch() -> bool:
    """Return whether PyTorch is missing, without importing it, which takes seconds."""
    return find_spec("torch") is None
