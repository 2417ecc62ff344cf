"""Reads tables from the files of the statistics programs SPSS, Stata and SAS.

pyreadstat reads the file in a child process with limited memory (`limited`). The child runs this
module as a script. `form` is a key of FORMATS, and `shown_as` is a column's display format.

Rules kept here:
- what a file declares as missing (999, .a) is missing;
- a number with a date format becomes that date, whichever day its program counts from;
- numbers keep their value labels, such as 1 = "female". SAS has these in another file, which is not
  read.
"""

from __future__ import annotations

import importlib.util
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import IO, Any

import numpy

from gossipd.inputs.limits import amount
from gossipd.installing import install_command
from gossipd.messages import Message, Remedy
from learner.data.disk import limited
from learner.data.tables.files import sizes
from learner.data.tables.files.cells import Cells, Contents, Numbers, number_text, of_places
from learner.data.tables.files.codebook import Entry
from learner.data.tables.files.notation import MOSTLY, Unclear, named, tidy
from learner.data.tables.files.packing import Packed

# The first bytes of each format. pyreadstat reads the format "sav" with `read_sav`, and so on.
FORMATS = {
    "sav": rb"\$FL[23]@",
    "dta": rb"<stata_dta>|[\x68-\x73][\x01\x02]\x01[\x00\x01]",
    "sas7bdat": rb"\x00{12}\xc2\xea\x81\x60",
    "xport": rb"HEADER RECORD\*{7}LIB",
}
PROGRAMS = {"sav": "SPSS", "dta": "Stata", "sas7bdat": "SAS", "xport": "SAS"}
CELL_BYTES = 32  # the memory of one cell, which pyreadstat returns as a Python object
# For each program, DATES maps the display formats of dates to the `origin`, `unit` and `times` for
# `_dates`. SAS has formats that count seconds, and formats that count days.
_SAS = (
    (r"DATETIME|DATEAMPM|MDYAMPM|DT(DATE|MONYY|WKDATX|YEAR|YYQC)|NLDATM[A-Z]*|EURDFDT"
     r"|([BE]|IS)8601(D[NTXZ]|LX)", ("1960-01-01", "D", 1 / 86400)),
    (r"DATE|DAY|(DDMMYY|MMDDYY|YYMMDD|MMYY|YYMM|YYQR?)[BCDNPS]?|([BE]|IS)8601DA|JULIAN|JULDAY"
     r"|MONYY|YYMON|YEAR|QTRR?|MONTH|MONNAME|DOWNAME|WEEK(DAY|DATE|DATX|[UVW])|WORDDAT[EX]"
     r"|NLDATE[A-Z]*|EURDF(DD|DE|MY|WDX|WKX)|MINGUO|NENGO", ("1960-01-01", "D", 1.0)),
)  # fmt: skip
DATES = {
    "SPSS": {r"([AEJS]?DATE|DATETIME|YMDHMS|QYR|MOYR|WKYR)[\d.]*": ("1582-10-14", "D", 1 / 86400)},
    "Stata": {
        r"%-?T?D.*": ("1960-01-01", "D", 1.0),
        r"%-?TC.*": ("1960-01-01", "D", 1 / 86_400_000),
        r"%-?TW.*": ("1960-01-01", "D", 365.25 / 52),
        r"%-?TM.*": ("1960-01", "M", 1.0),
        r"%-?TQ.*": ("1960-01", "M", 3.0),
        r"%-?TH.*": ("1960-01", "M", 6.0),
    },
    "SAS": {rf"({names})[\d.]*": counted for names, counted in _SAS},
}
# Stata's formats for a time of day. Its milliseconds are converted to seconds, as in SPSS and SAS.
STATA_TIME = re.compile(r"%-?t[cC]([Hh]H|MM|mm|SS|[aA][mM]|[:._s])+")
# Formats that write zeros in front of a whole number.
PADDED = re.compile(r"(?:N|Z|%0)(\d\d?)(?:\.0?[fg]?)?")
XPORT_RECORD = 80  # SAS's XPORT files consist of blocks of this many bytes
XPORT_TABLE = re.compile(rb"HEADER RECORD\*{7}MEMB")  # begins each table in such a file
SHOWN_COLUMNS = 5  # the most columns that a note names


def format_of(start: bytes) -> str:
    """Which of the `FORMATS` a file with these first bytes has, or ''."""
    return next((name for name, magic in FORMATS.items() if re.match(magic, start)), "")


def read(packed: Packed, form: str) -> Contents:
    """Read a file in one of the `FORMATS`. Raises Unclear, OSError."""
    program = PROGRAMS[form]
    if importlib.util.find_spec("pyreadstat") is None:
        command = install_command("statistics")
        raise Unclear(
            Message(
                f"is a file of {program}, which needs a library: {command}",
                Remedy("or save the table as .csv", page="save the table as .csv"),
                page=f"is a file of {program}, for which a library is not installed",
            )
        )
    try:
        # This runs `_read` in the child process, and returns its result.
        columns, notes = limited.answer_of(__name__, packed.whole(), packed.allowed_bytes, form)
    except MemoryError:
        raise Unclear(
            Message(
                f"needs more than {amount(packed.allowed_bytes)} of memory, which is the limit for"
                f" a file of {program} of its size",
                "save the table as .csv",
            )
        ) from None
    except limited.Refused as error:
        raise Unclear(Message.of(error)) from None
    except limited.ReaderFailed as error:
        reason = limited.in_one_line(error)
        raise Unclear(
            Message(f"is no readable file of {program} ({reason})", "save it as .csv")
        ) from None
    contents = Contents(names=[], columns=[], notes=notes)
    partly_labelled = []
    for name, shown_as, numbers, texts, places, labels, description in columns:
        contents.names.append(tidy(name))
        by_code = {c if isinstance(c, str) else number_text(c): word for c, word in labels}
        contents.codebook[tidy(name)] = Entry.of(description, by_code)
        if numbers is None:
            contents.columns.append(
                of_places(map(tidy, texts), numpy.frombuffer(places, numpy.int64))
            )
            continue
        cells = _column(numpy.frombuffer(numbers).copy(), program, shown_as, dict(labels))
        contents.typed[len(contents.columns)] = cells
        contents.columns.append(None)
        if cells.labelled is not None:
            partly_labelled.append(f"{name} ({cells.legend})")
    if partly_labelled:
        contents.notes.append(
            "only some values have labels, so these are numbers, also where a label says that"
            f" one is missing: {named(partly_labelled, SHOWN_COLUMNS)}"
        )
    return contents


def _column(values: Numbers, program: str, shown_as: str, labels: Mapping[float, str]) -> Cells:
    """Turn stored numbers into a column of times, dates, value labels or numbers."""
    numbers = Cells(values)
    if STATA_TIME.fullmatch(shown_as):
        return Cells(values / 1000)
    for pattern, counted in DATES[program].items():
        if re.fullmatch(pattern, shown_as.upper()):
            return _dates(values, *counted)
    # Numbers with leading zeros, such as 007, are codes. Keep a way to get them as texts.
    if padded := PADDED.fullmatch(shown_as):

        def written() -> Cells:
            return Cells(values).written.with_texts(
                lambda text: text and text.zfill(int(padded[1]))
            )

        numbers = Cells(values, are_codes=True, read_again=written)
    if not labels:
        return numbers
    # Build a second form of the column, `texts`, with the label of each value that has one.
    different, places, counts = numpy.unique(values, return_inverse=True, return_counts=True)
    words = [tidy(labels.get(value, "")) for value in different.tolist()]
    has_label = numpy.array([*map(bool, words)], bool)
    is_known = ~numpy.isnan(different)
    if not has_label.any():
        return numbers
    codes = [*map(number_text, different.tolist())]
    legend = named([f"{code} = {word}" for code, word in zip(codes, words, strict=True) if word])
    texts = of_places((word or code for code, word in zip(codes, words, strict=True)), places)
    # Return the labels if nearly all rows, and two thirds of the distinct values, have one. Else
    # return the numbers: a rating may have labels only at its ends, and an age only for 999. The
    # other form stays available, as `coded` or `labelled`.
    are_most_rows_labelled = counts[has_label].sum() >= MOSTLY * counts[is_known].sum()
    are_most_values_labelled = 2 * (is_known & ~has_label).sum() <= has_label.sum()
    if are_most_rows_labelled and are_most_values_labelled:
        return replace(texts, coded=numbers, legend=legend)
    return replace(numbers, labelled=texts, legend=legend)


def _dates(values: Numbers, origin: str, unit: Any, times: float) -> Cells:
    """Convert numbers to dates. The number 0 is the date `origin`, and the number 1 is `times` days
    or months later (`unit` is "D" or "M"). A number outside the calendar stays a number, and is
    later reported as an invalid date.
    """
    # The 1e-9 keeps a rounding error from moving midnight to the day before.
    different, places = numpy.unique(numpy.floor(values * times + 1e-9), return_inverse=True)
    # Both limits are about 2,500 years. NaN is not within them.
    is_day = abs(different) < (1e6 if unit == "D" else 3e4)
    steps = numpy.where(is_day, different, 0).astype(numpy.int64)
    days = (numpy.datetime64(origin, unit) + steps).astype("datetime64[D]").astype(str).tolist()
    others = map(number_text, different.tolist())
    choices = zip(is_day, days, others, strict=True)
    return of_places((day if is_valid else other for is_valid, day, other in choices), places)


def _read(file: IO[bytes], allowed_bytes: int, form: str) -> tuple[list[Any], list[str]]:
    """In the child: return the columns as `_column_for_parent` makes them, and notes. Raises
    Refused, MemoryError, and pyreadstat's errors.
    """
    import pyreadstat

    def parsed(**more: Any) -> Any:
        """Read the file from its start with pyreadstat, and return (cells, metadata)."""
        file.seek(0)
        read = getattr(pyreadstat, f"read_{form}")
        try:
            return read(file, output_format="dict", disable_datetime_conversion=True, **more)
        except pyreadstat.ReadstatError as error:
            if "allocate memory" in str(error):
                raise MemoryError from error
            raise

    if form == "xport":
        _check_xport(file)
    notes = []
    # At most two attempts: with the file's own encoding, and after a decoding error with that of
    # Windows. Each attempt reads the metadata first, to refuse a table that is too large.
    encoding_option = dict[str, str]()
    while True:
        try:
            _, metadata = parsed(metadataonly=True, **encoding_option)
            if metadata.number_columns > sizes.MAX_COLUMNS:
                raise limited.Refused(f"has more than {sizes.MAX_COLUMNS:,} columns, the limit")
            if (metadata.number_rows or 0) * metadata.number_columns * CELL_BYTES > allowed_bytes:
                raise MemoryError
            cells, metadata = parsed(**encoding_option)
            break
        except (UnicodeDecodeError, pyreadstat.ReadstatError) as error:
            if encoding_option or not re.search("encoding|decode|character set", str(error)):
                raise
            encoding_option = {"encoding": "WINDOWS-1252"}
            notes.append("its encoding is not clear: read as Windows text; check its accents")
    names = metadata.column_names
    return [_column_for_parent(name, cells.pop(name), metadata) for name in names], notes


def _check_xport(file: IO[bytes]) -> None:
    """Refuse an XPORT file that is cut off or has several tables. The format does not count its
    rows, so pyreadstat would read a second table as more rows.
    """
    tables = 0
    while chunk := file.read(XPORT_RECORD << 12):
        tables += len(XPORT_TABLE.findall(chunk))
        if len(chunk) % XPORT_RECORD:
            raise limited.Refused("is not complete: it ends within a record; copy it again")
    if tables > 1:
        raise limited.Refused(f"has {tables} tables; export each to a file of its own")


def _column_for_parent(name: str, cells: Sequence[Any], metadata: Any) -> list[Any]:
    """Pack a column for the parent: [name, format, numbers, texts, text indices, value labels,
    description]. Either the numbers, or the texts and their indices, are None.
    """
    kind = metadata.readstat_variable_types[name]
    shown_as = metadata.original_variable_types[name] or ""
    labels = metadata.variable_value_labels.get(name, {})
    description = metadata.column_names_to_labels.get(name) or ""
    if kind == "string":
        known: dict[str, int] = {}
        texts = (cell if isinstance(cell, str) else "" for cell in cells)
        places = numpy.array([known.setdefault(text, len(known)) for text in texts], numpy.int64)
        return [name, shown_as, None, [*known], places.tobytes(), [*labels.items()], description]
    numbers = numpy.array(cells, numpy.float64)
    if kind == "float":  # Stata's default has 7 digits: 0.669, not 0.6690000295639038
        different, places = numpy.unique(numbers.astype(numpy.float32), return_inverse=True)
        # The text is the shortest decimal that equals each float32. Integers are exact without it.
        short = different.astype(str).astype(numpy.float64)
        numbers = numpy.where(different == different.round(), different, short)[places]
    pairs = [(float(code), word) for code, word in labels.items() if not isinstance(code, str)]
    return [name, shown_as, numbers.tobytes(), None, None, pairs, description]


if __name__ == "__main__":
    importlib.import_module("pyreadstat")  # import it before the memory is limited
    sys.exit(limited.serve(_read))
