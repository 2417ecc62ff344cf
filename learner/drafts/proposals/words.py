"""Whether two names or values say the same, also in another language or spelling."""

from __future__ import annotations

import difflib
import functools
import re
import unicodedata

from gossipd.inputs.columns import NO, YES
from gossipd.inputs.units import BRACKETS, unit_in

# Everyday words in English, German, French, Spanish, Italian and Dutch, without accents. Medical
# terms are mostly spelled alike in these languages, and need no list.
SYNONYMS = (
    "age alter edad eta leeftijd",
    "sex gender geschlecht sexe sexo sesso geslacht",
    "weight bodyweight gewicht korpergewicht poids peso",
    "height grosse groesse korpergrosse taille talla altura altezza lengte",
    "smoker smoking raucher fumeur fumador fumatore roker",
    "bloodpressure blutdruck pressionarterielle presionarterial pressionearteriosa bloeddruk",
    "heartrate pulse puls herzfrequenz pouls pulso polso hartslag",
    "disease illness krankheit erkrankung maladie enfermedad malattia ziekte",
    "outcome result ergebnis ausgang resultat resultado esito uitkomst",
    "male m h man mann mannlich maennlich homme masculin hombre masculino maschio",
    "female f w woman frau weiblich femme feminin mujer femenino femmina vrouw",
    "dead died death deceased tot verstorben gestorben decede fallecido deceduto overleden",
    "alive living survived lebend lebt uberlebt vivant vivo levend",
    "ill sick krank malade enfermo malato ziek",
    "healthy gesund sain sano gezond",
    "left links gauche izquierda sinistra",
    "right rechts droite derecha destra",
)
MEANINGS = {
    **dict.fromkeys(YES, "yes"),
    **dict.fromkeys(NO, "no"),
    **{word: line.split()[0] for line in SYNONYMS for word in line.split()},
}
SIMILAR, MARGIN = 0.75, 0.05  # of difflib's ratio: three letters of four are the same
SHORTEST = 4  # letters of an abbreviation
SPELLING = str.maketrans("kzy", "cci")
SIGNS = re.compile(r"[\d<>≤≥+]+|^-|-$")


@functools.lru_cache(maxsize=4096)
def meaning(text: str) -> str:
    """Equal for 'Größe (cm)' and 'height', but not for '<5' and '>5', or for 1.5 and 15."""
    text = BRACKETS.sub("", text) if unit_in(text) else text
    letters = re.sub(r"[\s_?:()\u0300-\u036f]", "", unicodedata.normalize("NFKD", text.casefold()))
    return MEANINGS.get(letters, letters)


def topic(description: str) -> str:
    """The `meaning` of a description; of a checkbox, 'Comorbidity: COPD', that of its choice."""
    return meaning(description.rpartition(": ")[2])


def are_different(one: str, other: str) -> bool:
    """Whether both words are known, and do not mean the same."""
    first, second = meaning(one), meaning(other)
    return first != second and first in MEANINGS and second in MEANINGS


def similarity(one: str, other: str) -> float:
    """From SIMILAR to 1 for other spellings and abbreviations, else 0. Numbers must be equal: day 1
    is not day 2. Nor is a word that with a prefix: atypical is not typical."""
    short, long = sorted((meaning(text).translate(SPELLING) for text in (one, other)), key=len)
    if len(short) < SHORTEST or SIGNS.findall(short) != SIGNS.findall(long):
        return 0.0
    if are_different(one, other) or short[0] != long[0]:
        return 0.0
    ratio = difflib.SequenceMatcher(None, short, long).ratio()
    return ratio if ratio >= SIMILAR else SIMILAR * long.startswith(short)
