"""The named random generators of `gossipd.seeds`, which scripts need too, to split their data."""

from gossipd.seeds import SHARED, generator, integer

__all__ = ["SHARED", "generator", "integer"]
