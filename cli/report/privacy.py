"""What a run has told others about this site: the limit, the measurement, and what was sent."""

from __future__ import annotations

from collections import defaultdict

from cli.control.privacy import not_counted
from cli.report.document import Block, Paragraph, Table
from cli.report.facts import Facts
from cli.tables import size

KINDS = {
    "round": "the model, or its changes, after a round",
    "terms": "its terms of the study's totals, masked from three sites on",
    "total": "slices of the study's totals",
    "changes": "the model's changes, after a round",
    "slow": "the model, in an exchange over several rounds",
    "lend": "the model, for a site with an earlier version",
    "model": "the model at a site's request, also unmixed in the middle of a round",
    "share": "a masked slice of this site's update, for a sum",
    "slice": "the sum of all sites' masked slices",
    "joint": "the joint model of the last sum, at a site's request",
    "merge": "the model, for the average at the end",
    "tensors": "names and shapes of the model's weights",
    "sketch": "four sums of the model's weights, to compare it at the end",
    "metrics": "accuracy and training loss",
    "results": "figures of the joint and the own model, for all members",
    "figures": "rounded figures of the table's columns, for all members",
    "end": "the round in which training could end, for all members",
    "records": "the number of training records, for all members",
    "statement": "this site's signed part in the run: its rounds and records, for all members",
    "job": "the job, with any figures of its columns",
    "base": "the job's pretrained model, as the job pins it",
    "columns": "the job's columns, with their figures",
}


def privacy(facts: Facts) -> list[Block]:
    """ε and δ, and how well an attack recognised this site's records."""
    chosen, meter = facts.job["job"].get("privacy", {}), facts.record.get("meter")
    blocks: list[Block] = []
    if failed := facts.record.get("failed_epsilon"):
        blocks.append(Paragraph(f"{failed}. The figures below are no guarantee."))
    if sums := facts.job.get("sums"):
        said = " ".join([*sums["sentences"], sums["whom"]]).strip()
        blocks.append(Paragraph(f"Secure aggregation, as this site's owner is told: {said}"))
    if chosen.get("mechanism", "none") == "none":
        text = "Training was not private: nothing limits what the models tell about single records."
        if sums:
            text = (
                "Training was not differentially private: nothing limits what the sums tell about"
                " single records."
            )
        blocks.append(Paragraph(text))
    else:
        spent = None if facts.spent is None else f"ε = {facts.spent:.2f}"
        noises = dict.fromkeys(f"{one['noise']:.3g}" for one in facts.record.get("taken", ()))
        rows = [
            ("limit for each record", f"ε = {chosen['epsilon']:g}, δ = {chosen['delta']:g}"),
            (f"spent on this site's records{', with earlier runs' * facts.continues}", spent),
            ("clipping norm of a record's gradient", f"{chosen['clip']:g}"),
            ("noise, relative to this norm", ", ".join(noises) or None),
        ]
        if causes := not_counted(facts.record):
            rows.append(("not counted", causes))
        blocks.append(Table(("differential privacy", "value"), rows))
    if meter and abs(meter["right"] - 0.5) > 2 * meter["error"]:  # otherwise it may be chance
        right = f"{100 * meter['right']:.0f} (± {200 * meter['error']:.0f})"
        seen = "own messages measured what other sites can recognise"
        if sums:
            seen = "unmasked updates measured what colluding sites could recognise"
        text = (
            f"An attack on this site's {seen}: of a"
            f" training record and another one, it found the training record in {right} of 100"
            f" pairs; 50 is blind guessing. This is from {meter['members']} training records and"
            f" {meter['others']} others, up to round {meter['round']}. A better attack may find"
            " more."
        )
        blocks.append(Paragraph(text))
    return blocks


def sent(facts: Facts) -> list[Block]:
    """Kinds of data and bytes, in all and by receiver."""
    entries = facts.record.get("sent")
    if entries is None:
        return []
    if not entries:
        return [Paragraph("Nothing of this run was sent to other sites.")]
    kinds: dict[str, list[int]] = defaultdict(lambda: [0, 0])
    for entry in entries:
        kinds[entry["what"]][0] += entry["messages"]
        kinds[entry["what"]][1] += entry["bytes"]
    by_kind = [
        (KINDS.get(what, what), str(messages), size(total))
        for what, (messages, total) in sorted(kinds.items(), key=lambda item: -item[1][1])
    ]
    receivers: dict[str, int] = defaultdict(int)
    for entry in entries:
        receivers[entry["name"]] += entry["bytes"]
    total = sum(receivers.values())
    by_receiver = sorted(receivers.items(), key=lambda item: -item[1])
    return [
        Paragraph(f"gossipd sent no records. Other sites were given {size(total)}:"),
        Table(("what", "messages", "size"), by_kind),
        Table(("to", "size"), [(name, size(count)) for name, count in by_receiver]),
    ]
