"""An alias of `cli.tables`, for programs that import it by its earlier name."""

from cli.tables import DASH, clock, number, pairs, percent, size, table
from gossipd.quantities import duration

__all__ = ["DASH", "clock", "duration", "number", "pairs", "percent", "size", "table"]
