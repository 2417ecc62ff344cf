"""The factor from an owner's unit to the job's. Degrees Fahrenheit need more than a factor."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter

from learner.data.tables.suspicions import FEWEST, middle, other_unit
from learner.drafts.proposals.candidates import Candidate
from learner.job.columns import Column

PREFIXES = {"f": -15, "p": -12, "n": -9, "μ": -6, "u": -6, "mc": -6, "m": -3, "c": -2, "d": -1}
PREFIXES |= {"": 0, "h": 2, "k": 3}
NOTABLE_SPREADS = 2.0  # half of the owner's rows lie where a fortieth of the job's do
DAY_S = 86_400
OTHERS = {
    "lb lbs pound pounds": ("g", 453.59237),
    "oz": ("g", 28.349523),
    "gram grams": ("g", 1),
    "kilogram kilograms": ("g", 1000),
    "in inch inches": ("m", 0.0254),
    "ft feet": ("m", 0.3048),
    "mmhg torr": ("pa", 133.3224),
    "cmh2o": ("pa", 98.0665),
    "mbar": ("pa", 100),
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
# Each unit's base, and how many of that it is.
UNITS: dict[str, tuple[str, float]] = {
    prefix + base: (base, 10.0**power)
    for prefix, power in PREFIXES.items()
    for base in ("g", "l", "m", "mol", "s", "pa", "u", "gy")
} | {word: unit for words, unit in OTHERS.items() for word in words.split()}
# In g/mol, by what a column is called. Urea and haemoglobin have two conventions each.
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
USUAL = (*CONCENTRATIONS, "g/l", "g/dl", "mg/l", "kg", "g", "lb", "m", "cm", "mm", "mmhg", "kpa")


def proposed_factor(name: str, column: Column, here: Candidate) -> tuple[float | None, str]:
    """The factor for the owner's numbers, None if they need none or none is known; and the evidence
    if it is a guess."""
    if column.kind != "number" or not len(here.numbers):
        return None, ""
    about = f"{name} {column.description} {here.heading} {here.entry.description}"
    about = about.casefold().replace("_", " ")
    masses = [mass for pattern, mass in MOLAR_MASSES.items() if re.search(pattern, about)]
    mass = masses[0] if len(masses) == 1 else 0.0
    if here.unit and column.unit:
        is_same = here.unit.casefold() == column.unit.casefold()
        factor = None if is_same else conversion(here.unit, column.unit, mass)
        # A factor ends the check's question, so the numbers must agree with it.
        return (factor if factor and not other_unit(here.numbers * factor, column) else None), ""
    if not other_unit(here.numbers, column):
        return None, ""
    tried = USUAL if here.unit or column.unit else CONCENTRATIONS if mass else ()
    fitting = {
        factor: f"the numbers fit from {own} to {jobs}"
        for own in ([here.unit] if here.unit else tried)
        for jobs in ([column.unit] if column.unit else tried)
        if (factor := conversion(own, jobs, mass)) and here.distance(column, factor) < 1
    }
    return next(iter(fitting.items())) if len(fitting) == 1 else (None, "")


def doubted_unit(column: Column, here: Candidate) -> str:
    """Why numbers for which no factor is known may need one, or ''."""
    if column.kind != "number" or not len(here.numbers):
        return ""
    if here.unit and column.unit:
        is_same = conversion(here.unit, column.unit) == 1
        return "" if is_same else f"in {here.unit} here, in {column.unit} in the job"
    if len(here.numbers) < FEWEST or column.log_around or column.levels or column.predict:
        return ""
    median, typical = middle(here.numbers, column)
    if not 0 < NOTABLE_SPREADS * column.spread < abs(median - typical):
        return ""
    own = f"{median:.3g} {here.unit}".strip()
    return f"about {own} here, {typical:g} ± {column.spread:g} in the job"


def conversion(own: str, jobs: str, molar_mass: float = 0.0) -> float | None:
    """The factor from one unit to another; None if they measure different things."""
    powers, factor = Counter[str](), 1.0
    for unit, side in ((own, 1), (jobs, -1)):
        for place, part in enumerate(unicodedata.normalize("NFKC", unit).casefold().split("/")):
            base, size = UNITS.get(part.strip(), (part.strip(), 1.0))
            if base == "mol" and molar_mass:
                base, size = "g", size * molar_mass
            power = -side if place else side
            powers[base] += power
            factor *= size**power
    return None if any(powers.values()) else float(f"{factor:.6g}")
