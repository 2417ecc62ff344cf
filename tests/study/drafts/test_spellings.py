"""British and American spellings are evidence for a matching; other similar words are not."""

import random

import pytest

from gossipd_study.drafts.proposals import propose
from gossipd_study.drafts.spellings import AMERICAN
from gossipd_study.drafts.words import MEANINGS, agreement
from learner.data.tables.files.reading import read
from learner.job import columns
from learner.job.columns import OwnTable

SAME = """
anaemia/anemia anaemic/anemic haemoglobin/hemoglobin haematocrit/hematocrit ischaemic/ischemic
haemorrhage/hemorrhage hypokalaemia/hypokalemia leukaemia/leukemia leucaemia/leukemia
paediatric/pediatric orthopaedics/orthopedics gynaecology/gynecology anaesthesia/anesthesia
aetiology/etiology caesarean/cesarean faeces/feces oedema/edema lymphoedema/lymphedema
oesophagus/esophagus oestrogen/estrogen diarrhoea/diarrhea dyspnoea/dyspnea foetal/fetal
coeliac/celiac hydrocoele/hydrocele tumour/tumor colour/color labour/labor behavioural/behavioral
centre/center multicentre/multicenter centred/centered millilitres/milliliters titre/titer
fibre/fiber randomised/randomized catheterisation/catheterization ionised/ionized
hospitalisations/hospitalizations nebuliser/nebulizer stabilising/stabilizing analysed/analyzed
metastasised/metastasized anaesthetised/anesthetized haemodialysed/hemodialyzed
leucocytes/leukocytes programme/program kilogrammes/kilograms counselling/counseling
enrolment/enrollment licence/license analogue/analog sulphate/sulfate ageing/aging grey/gray
tumour_size/tumor_size TumourSize/tumor_size max_tumour_size/maxtumorsize
HAEMOGLOBIN_DAY1/hemoglobin_day1 centre_randomised_at/CenterRandomizedAt
modelling/modeling TumourPercentResponse/tumor_percent_response
"""
JOINED = """
TotalLymphocytes/total_lymphocytes TotalLength/total_length PercentResponse/percent_response
RecentRelapse/recent_relapse ModelLoss/model_loss percentresponse/percent_response
"""
DIFFERENT = """
four/for poet/pet hour/hor tour/tor pour/por mourning/morning aerial/erial shoe/she toe/te
prise/prize first_prise/first_prize FirstPrise/FirstPrize seise/seize acre/acer timbre/timber
tire/tier filled/filed pilling/piling advice/advise AE/E OR/OUR SAE/SE OE/E SAE_count/SE_count
death_AE_month/death_E_month AE_micro/E_micro lab_our/lab_or ileum/ilium
hypokalaemia/hyperkalemia tumour_1/tumor_2 tumour_free/tumor anaemia/anemic
DeathAEMonth/DeathEMonth LabOur/LabOr TotalL/Total totalldl/totaldl CHANNELL/CHANNEL
"""


@pytest.fixture
def match(tmp_path):
    """Return the proposal for a job's only column, beside a table with one heading."""

    def propose_for(name, column, heading, cells):
        path = tmp_path / "a.csv"
        path.write_text("\n".join([f"{heading},site", *(f"{cell},a" for cell in cells * 20)]))
        [match] = propose(read(str(path)), columns.read({name: column}), OwnTable(), {}).matches
        return match

    return propose_for


@pytest.mark.parametrize("pair", SAME.split() + JOINED.split())
def test_both_spellings_of_a_word_are_proposed(match, pair):
    british, american = pair.split("/")
    for name, heading in ((british, american), (american, british)):
        proposed = match(name, {"kind": "yes/no"}, heading, ["yes", "no"])
        assert (proposed.heading, proposed.doubts) == (heading, ())
        category = {"kind": "category", "values": [name, "other"]}
        assert match("finding", category, "finding", [heading, "other"]).values[name] == heading


@pytest.mark.parametrize("pair", DIFFERENT.split())
def test_different_words_are_not_proposed(match, pair):
    name, heading = pair.split("/")
    assert not match(name, {"kind": "yes/no"}, heading, ["yes", "no"]).heading
    category = {"kind": "category", "values": [name, "other"]}
    assert not match("finding", category, "finding", [heading, "other"]).values


@pytest.mark.parametrize("heading", ["anaem", "anaemic", "anaemia_free", "anemie"])
def test_a_similar_name_stays_a_question(match, heading):
    proposed = match("anaemia", {"kind": "yes/no"}, heading, ["yes", "no"])
    assert not proposed.heading
    assert "a similar name" in str(proposed.doubts[0])


def test_codes_that_count_as_written_keep_their_spelling(match):
    codes = {"kind": "category", "values": ["oedema", "other"], "exact": True}
    assert not match("finding", codes, "finding", ["edema", "other"]).values


def test_a_unit_in_brackets_does_not_hide_a_spelling():
    assert agreement("Leucocytes (10^9/L)", "leukocytes")


def test_every_translation_is_still_found():
    for word, first in MEANINGS.items():
        if len(word) > 1 and word.isascii():
            assert agreement(word, first) == 1


def test_case_and_separators_never_matter():
    """As in 0.4.0. The names are cut anywhere, also within stems."""
    draw = random.Random(1)
    parts = [*AMERICAN, *AMERICAN.values(), "ize", "yzing", "size", "total", "1"]

    def written(letters):
        cuts = sorted(draw.sample(range(1, len(letters)), k=draw.randrange(2)))
        pieces = [letters[a:b] for a, b in zip([0, *cuts], [*cuts, None], strict=True)]
        case = draw.choice([str.lower, str.upper, str.title])
        return draw.choice(["", "_", " ", ": "]).join(map(case, pieces))

    for _ in range(3000):
        letters = "".join(draw.sample(parts, k=2))
        first, second = written(letters), written(letters)
        assert agreement(first, second) == 1, (first, second)


@pytest.mark.parametrize("separator", ["", "_", " "])
def test_no_stem_counts_across_two_words(separator):
    for british, american in AMERICAN.items():
        for cut in range(2, len(british) - 1):
            name = british[:cut].title() + separator + british[cut:].title()
            is_stem_left = any(stem in british[:cut] or stem in british[cut:] for stem in AMERICAN)
            assert is_stem_left or not agreement(name, american), name


def test_the_same_spelling_wins_over_the_other(match, tmp_path):
    path = tmp_path / "b.csv"
    path.write_text("\n".join(["TumourFree,TumorFree", *["yes,no", "no,yes"] * 20]))
    wanted = columns.read({"tumor_free": {"kind": "yes/no"}})
    assert propose(read(str(path)), wanted, OwnTable(), {}).matches[0].heading == "TumorFree"
    category = {"kind": "category", "values": ["leg_edema", "other"]}
    cells = ["LegOedema", "LegEdema", "other"]
    assert match("finding", category, "finding", cells).values["leg_edema"] == cells[:2]
