"""Reports the samples of each class in each part of a partition, as a table, JSON or a chart.

Parts are numbered as for the option `--part`: 1/5 is the first of five. matplotlib is imported only
to draw.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.installing import install_command
from learner.errors import LearnerError

Counts = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.int64]]

# With more classes the table shows only each part's largest class, and the chart is a heat map
# instead of stacked bars.
LISTED_CLASSES = 20
# Longer class names are shortened in the table's columns and in the chart's legend.
COLUMN_WIDTH = 9
LEGEND_WIDTH = 24


@dataclass(frozen=True, slots=True, eq=False)
class SplitReport:
    """The class counts of a partition."""

    counts: Counts  # the samples of each class in each part, int64 [parts, classes]
    unused_by_class: Counts  # the samples that are in no part, int64 [classes]
    class_names: tuple[str, ...] = ()  # empty if the data have no names
    title: str = ""
    shared: int = 0  # if parts overlap: the number of samples in several parts
    repeats: int = 0  # if parts overlap: the number of further copies within a part
    # Each class's samples, int64 [classes]. Only overlapping parts need it; see `whole`.
    all_by_class: Counts | None = None

    @classmethod
    def of(
        cls,
        labels: Tensor,
        parts: Sequence[Tensor],
        *,
        classes: int = 0,
        class_names: tuple[str, ...] = (),
        title: str = "",
    ) -> SplitReport:
        """Count the classes of `parts` (sample indices int64); `labels` is int64 [n].

        `classes` is the minimum number of classes.
        """
        whole = torch.bincount(labels, minlength=max(classes, len(class_names)))
        rows = [torch.bincount(labels[part], minlength=len(whole)) for part in parts]
        counts = torch.stack(rows).numpy()
        # For each sample: the number of parts that have it. It exceeds 1 only if parts overlap.
        parts_with_sample = torch.cat([torch.unique(part) for part in parts]).bincount(
            minlength=len(labels)
        )
        unused = torch.bincount(labels[parts_with_sample == 0], minlength=len(whole)).numpy()
        shared = int((parts_with_sample > 1).sum())
        # `counts` includes every copy of a sample, and `parts_with_sample` only one for each part.
        repeats = int(counts.sum()) - int(parts_with_sample.sum())
        return cls(counts, unused, class_names, title, shared, repeats, whole.numpy())

    @property
    def whole(self) -> Counts:
        """The number of samples of each class in the whole data set, int64 [classes]."""
        disjoint: Counts = self.counts.sum(0) + self.unused_by_class
        return disjoint if self.all_by_class is None else self.all_by_class

    @property
    def sizes(self) -> Counts:
        """int64 [parts]: samples of each part."""
        sizes: Counts = self.counts.sum(1)
        return sizes

    @property
    def unused(self) -> int:
        """Samples that no part has."""
        return int(self.unused_by_class.sum())

    @property
    def label_skew(self) -> float:
        """The mean total variation distance between a part's class distribution and that of the
        whole data: 0 if all parts are alike, near 1 if they have almost no class in common.

        It is half the earth mover's distance of Zhao et al. 2018 (arXiv:1806.00582, section 3.2).
        """
        whole = self.whole
        shares = self.counts / numpy.maximum(self.sizes, 1)[:, None]
        return float(numpy.abs(shares - whole / max(whole.sum(), 1)).sum(1).mean() / 2)

    def as_dict(self) -> dict[str, Any]:
        return {
            "title": self.title,
            "class_names": list(self.class_names),
            "counts": self.counts.tolist(),
            "sizes": self.sizes.tolist(),
            "unused": self.unused,
            "unused_by_class": self.unused_by_class.tolist(),
            "label_skew": self.label_skew,
            "shared": self.shared,
            "repeats": self.repeats,
        }

    def __str__(self) -> str:
        """A text table with one row per part, without a final newline."""
        has_few_classes = self.counts.shape[1] <= LISTED_CLASSES
        rows = list(self._full_rows() if has_few_classes else self._short_rows())
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = (
            "  ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True))
            for row in rows
        )
        return "\n".join([*self._summary(), *lines])

    def plot(self, path: Path | str) -> None:
        """Draw a chart into a file; its suffix determines the format.

        Raises LearnerError: (job) without matplotlib; (disk) for a file that cannot be written.
        """
        try:
            from matplotlib.figure import Figure
        except ImportError:
            raise LearnerError(
                "job", f"drawing needs matplotlib: {install_command('plot')}"
            ) from None
        parts = len(self.counts)
        figure = Figure(figsize=(min(16, 7 + 0.11 * parts), 4.8), layout="constrained")
        axes = figure.subplots()
        if self.counts.shape[1] <= LISTED_CLASSES:
            self._draw_bars(axes)
        else:
            self._draw_map(figure, axes)
        self._label(axes)
        try:
            figure.savefig(path, dpi=150)
        except (OSError, ValueError) as error:
            raise LearnerError("disk", f"cannot write {path}: {error}") from None

    def _summary(self) -> list[str]:
        """Return the lines above the table or chart."""
        sizes = self.sizes
        class_count = (self.counts > 0).sum(1)
        samples = int(self.whole.sum())
        head = f"{samples} samples of {self.counts.shape[1]} classes in {len(sizes)} parts"
        figures = [
            f"samples a part {_span(sizes)}", f"classes a part {_span(class_count)}",
            f"label skew {self.label_skew:.2f}",
        ]  # fmt: skip
        if self.unused:
            figures.append(f"{self.unused} unused ({self.unused / samples:.1%})")
        lines = [f"{self.title}: {head}" if self.title else head, "; ".join(figures)]
        if self.shared or self.repeats:
            lines.append(f"{self.shared} are in several parts; {self.repeats} repeats within parts")
        return lines

    def _full_rows(self) -> Iterator[list[str]]:
        """Yield the rows of a table with one column for each class."""
        yield ["part", "samples", *map(self._name, range(self.counts.shape[1]))]
        for index, row in enumerate(self.counts):
            yield [self._part(index), *_cells(row)]
        if self.unused:
            yield ["unused", *_cells(self.unused_by_class)]
        yield ["all", *_cells(self.whole)]

    def _short_rows(self) -> Iterator[list[str]]:
        """Yield the rows of a table for many classes, with only each part's largest class."""
        yield ["part", "samples", "classes", "largest class", "its share"]
        unused = [("unused", self.unused_by_class)] if self.unused else []
        for name, row in [*((self._part(i), row) for i, row in enumerate(self.counts)), *unused]:
            size = int(row.sum())
            largest = int(row.argmax())
            share = row[largest] / max(size, 1)
            class_count = str(numpy.count_nonzero(row))
            yield [name, str(size), class_count, self._name(largest), f"{share:.0%}"]

    def _part(self, index: int) -> str:
        return f"{index + 1}/{len(self.counts)}"

    def _name(self, label: int, width: int = COLUMN_WIDTH) -> str:
        name = self.class_names[label] if self.class_names else str(label)
        return name if len(name) <= width else f"{name[: width - 1]}…"

    def _draw_bars(self, axes: Any) -> None:
        """A stacked bar per part, and a pale one for unused samples."""
        from matplotlib import colormaps

        classes = self.counts.shape[1]
        colours = colormaps["tab10" if classes <= 10 else "tab20"]
        bar_counts = numpy.vstack([self.counts, self.unused_by_class[None]])
        bar_counts = bar_counts if self.unused else bar_counts[:-1]
        places = numpy.arange(len(bar_counts)) + 1
        bottom = numpy.zeros(len(bar_counts), numpy.int64)
        edge = {"edgecolor": "white", "linewidth": 0.6 if len(bar_counts) <= 40 else 0.15}
        stacks = []
        for label in range(classes):
            heights = bar_counts[:, label]
            bars = axes.bar(places, heights, 0.86, bottom, color=colours(label), **edge)
            bottom += heights
            stacks.append(bars)
            if self.unused:
                bars[-1].set(alpha=0.35, hatch="///")
        names = [_plain(self._name(label, LEGEND_WIDTH)) for label in range(classes)]
        axes.legend(
            stacks[::-1], names[::-1], title="class", loc="center left", frameon=False,
            bbox_to_anchor=(1.0, 0.5), fontsize="small",
        )  # fmt: skip
        axes.set_ylabel("samples")
        axes.set_xlim(0.4, len(bar_counts) + 0.6)
        axes.set_ylim(0, 1.03 * max(1, int(bottom.max())))
        axes.grid(axis="y", color="#e6e6e6")
        axes.set_axisbelow(True)

    def _draw_map(self, figure: Any, axes: Any) -> None:
        """A heat map with the parts as columns and the classes as rows."""
        shown = numpy.ma.masked_equal(self.counts.T, 0)
        edges = (0.5, len(self.counts) + 0.5, -0.5, self.counts.shape[1] - 0.5)
        image = axes.imshow(
            shown, cmap="viridis_r", aspect="auto", origin="lower", extent=edges,
            interpolation="nearest", vmin=0,
        )  # fmt: skip
        figure.colorbar(image, ax=axes, label="samples", pad=0.02)
        axes.set_ylabel("class")

    def _label(self, axes: Any) -> None:
        """Add the title and the labels of the x axis, with about 25 ticks at most."""
        parts = len(self.counts)
        step = next(step for step in (1, 2, 5, 10, 20, 50, 10**9) if parts / step <= 25)
        ticks = list(range(step, parts + 1, step))
        ticks = [1, *ticks] if step > 2 else ticks  # label the first part too, if there is room
        names = [str(tick) for tick in ticks]
        has_bars = self.counts.shape[1] <= LISTED_CLASSES
        if self.unused and has_bars:
            ticks = [*ticks, parts + 1]
            names = [*names, "unused"]
        axes.set_xticks(ticks, names)
        axes.set_xlabel(f"part (of {parts})")
        for side in ("top", "right"):
            axes.spines[side].set_visible(False)
        axes.set_title(_plain("\n".join(self._summary())), fontsize="medium", loc="left")


def _cells(row: Counts) -> list[str]:
    """Return the row's total, and then each count, with a dot for 0."""
    return [str(int(row.sum())), *(str(count) if count else "·" for count in row.tolist())]


def _span(values: Counts) -> str:
    low = int(values.min())
    high = int(values.max())
    return str(low) if low == high else f"{low} … {high}"


def _plain(text: str) -> str:
    """Escape dollar signs, which matplotlib would read as mathematics."""
    return text.replace("$", r"\$")
