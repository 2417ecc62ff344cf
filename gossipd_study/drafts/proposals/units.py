"""The factor from an owner's unit to the job's. Degrees Fahrenheit need more than a factor.

`other_unit` tests whether numbers are so far from the job's scale that they probably have another
unit.
"""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.proposals.candidates import Candidate
from learner.data.tables import suspicions
from learner.data.tables.suspicions import middle, other_unit
from learner.job.columns import Column

# Metric prefixes, as powers of ten.
PREFIXES = {"f": -15, "p": -12, "n": -9, "μ": -6, "u": -6, "mc": -6, "m": -3, "c": -2, "d": -1}
PREFIXES |= {"": 0, "h": 2, "k": 3}
# A median so many spreads from the job's typical number raises a doubt about the unit.
NOTABLE_SPREADS = 2.0
DAY_S = 86_400
# The spellings of each further unit, with its base unit and how many of that it is.
NAMED_UNITS = {
    "lb lbs pound pounds": ("g", 453.59237),
    "oz": ("g", 28.349523),
    "gram grams": ("g", 1),
    "kilogram kilograms": ("g", 1000),
    "in inch inches": ("m", 0.0254),
    "ft feet": ("m", 0.3048),
    "mmhg torr": ("pa", 133.3224),
    "cmh2o": ("pa", 98.0665),
    "mbar": ("pa", 100),
    # "u" is the enzyme or international unit.
    "iu ie": ("u", 1),
    "μkat ukat": ("u", 60),
    "sec second seconds": ("s", 1),
    "min minute minutes minuten": ("s", 60),
    "h hr hrs hour hours stunden": ("s", 3600),
    "d day days tage jours días": ("s", DAY_S),
    "wk wks week weeks wochen": ("s", 7 * DAY_S),
    "mo mos month months monate": ("s", 365.25 / 12 * DAY_S),
    "y yr yrs year years jahre ans años": ("s", 365.25 * DAY_S),
}
# Each unit's base unit, and how many of that it is.
UNITS: dict[str, tuple[str, float]] = {
    prefix + base_unit: (base_unit, 10.0**power)
    for prefix, power in PREFIXES.items()
    for base_unit in ("g", "l", "m", "mol", "s", "pa", "u", "gy")
}
UNITS |= {word: unit for spellings, unit in NAMED_UNITS.items() for word in spellings.split()}
# In g/mol, by a pattern for the column's name. Urea and haemoglobin are not listed: they have two
# conventions each.
MOLAR_MASSES = {
    r"\bchol\b|ch?olest|\b[hl]dl\b": 386.65,
    r"gl[uy][ck][oe]|blutzucker": 180.16,
    r"\b[ck]rea(t|tinin[ea]?)?\b": 113.12,
    r"\bbili": 584.66,
    r"\btrig(\b|l)": 885.4,
    r"uric acid|urate|harns(ä|ae)ure": 168.11,
    r"[ck]al[cz]ium": 40.08,
    r"la[ck]tate?\b": 90.08,
}
# Tried in place of a unit that one side does not name.
CONCENTRATIONS = ("mg/dl", "mmol/l", "μmol/l")
USUAL_UNITS = (
    *CONCENTRATIONS,
    "g/l",
    "g/dl",
    "mg/l",
    "kg",
    "g",
    "lb",
    "m",
    "cm",
    "mm",
    "mmhg",
    "kpa",
)


def propose_factor(name: str, column: Column, candidate: Candidate) -> float | None:
    """Return the factor between two stated units; None if none is needed or known."""
    if column.kind != "number" or not len(candidate.numbers):
        return None
    if not (candidate.unit and column.unit) or candidate.unit.casefold() == column.unit.casefold():
        return None
    factor = conversion(candidate.unit, column.unit, _molar_mass(name, column, candidate))
    # Once a factor is set, `gossipd data check` no longer asks about the unit. So propose one only
    # if the converted numbers look like the job's.
    if not factor or other_unit(candidate.numbers * factor, column):
        return None
    return factor


def _molar_mass(name: str, column: Column, candidate: Candidate) -> float:
    """Return the molar mass of the one substance that a column's names mention, or 0."""
    names = f"{name} {column.description} {candidate.heading} {candidate.entry.description}"
    text = names.casefold().replace("_", " ")
    masses = [mass for pattern, mass in MOLAR_MASSES.items() if re.search(pattern, text)]
    return masses[0] if len(masses) == 1 else 0.0


def _guess_factor(
    column: Column, candidate: Candidate, molar_mass: float
) -> tuple[float | None, str]:
    """Try usual units where none is named. Returns the factor and a question if just one fits."""
    if not other_unit(candidate.numbers, column):  # the numbers are like the job's already
        return None, ""
    possible_units: Sequence[str] = ()
    if candidate.unit or column.unit:
        possible_units = USUAL_UNITS
    elif molar_mass:
        possible_units = CONCENTRATIONS
    own_units = [candidate.unit] if candidate.unit else possible_units
    job_units = [column.unit] if column.unit else possible_units
    questions = {}
    for own_unit, job_unit in itertools.product(own_units, job_units):
        factor = conversion(own_unit, job_unit, molar_mass)
        # Below 1, the mean is within one spread of the job's, and the spread within a factor of 2.
        if factor and candidate.distance(column, factor) < 1:
            questions[factor] = f"are your numbers in {own_unit}, and should be in {job_unit}?"
    if len(questions) != 1:
        return None, ""
    return questions.popitem()


def unit_doubt(name: str, column: Column, candidate: Candidate) -> Message:
    """Say why numbers for which no factor is known may need one, if there is a reason."""
    if column.kind != "number" or not len(candidate.numbers):
        return NO_MESSAGE
    if candidate.unit and column.unit:
        if conversion(candidate.unit, column.unit) == 1:
            return NO_MESSAGE
        comparison = f"in {candidate.unit} here, in {column.unit}"
    else:
        factor, question = _guess_factor(column, candidate, _molar_mass(name, column, candidate))
        if factor:
            argument = shell.quote(f"{name}={factor:g}")
            page = f"If so, enter the factor {factor:g}"
            return Message(question, Remedy(f"If so: --factor {argument}", page=page))
        # An input with a known scale, neither logarithmic nor limited to a few fixed numbers.
        is_plain_input = column.spread > 0 and not (
            column.log_around or column.levels or column.predict
        )
        if not is_plain_input or len(candidate.numbers) < suspicions.MIN_COMPARED_ROWS:
            return NO_MESSAGE
        median, typical = middle(candidate.numbers, column)
        if abs(median - typical) <= NOTABLE_SPREADS * column.spread:
            return NO_MESSAGE
        own_median = f"{median:.3g} {candidate.unit}".strip()
        comparison = f"about {own_median} here, {typical:g} ± {column.spread:g}"
    argument = shell.quote(f"{name}=NUMBER")
    remedy = Remedy(
        f"for another unit give --factor {argument}, with 1 if yours is right",
        page="for another unit enter a factor, with 1 if yours is right",
    )
    return Message(f"{comparison} in the job", remedy, page=f"{comparison} in the study")


def conversion(own_unit: str, job_unit: str, molar_mass: float = 0.0) -> float | None:
    """Return the factor from one unit to another; None if they measure different things."""
    own_size, own_dimensions = _in_base_units(own_unit, molar_mass)
    job_size, job_dimensions = _in_base_units(job_unit, molar_mass)
    if own_dimensions != job_dimensions:
        return None
    return float(f"{own_size / job_size:.6g}")


def _in_base_units(unit: str, molar_mass: float) -> tuple[float, Counter[str]]:
    """Split a unit into a size and powers of base units: mg/dl is 0.01 and {g: 1, l: -1}."""
    total_size = 1.0
    dimensions = Counter[str]()
    parts = [part.strip() for part in unicodedata.normalize("NFKC", unit).casefold().split("/")]
    for index, part in enumerate(parts):
        base_unit, size = UNITS.get(part, (part, 1.0))
        if base_unit == "mol" and molar_mass:
            base_unit = "g"
            size *= molar_mass
        power = 1 if index == 0 else -1  # each part after a slash divides
        dimensions[base_unit] += power
        total_size *= size**power
    return total_size, dimensions
