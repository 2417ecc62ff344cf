"""Fine-tune a text encoder with LoRA to tell the topic of a question.

    python train.py owner0.csv --topics topics.txt --output adapter

An ordinary script for Hugging Face's Trainer. Two lines, marked "added", let it train together
with other owners. The tables have the columns `text` and `category`.
"""

from __future__ import annotations

import argparse
import csv
from pathlib import Path
from typing import Any

import torch
from peft import LoraConfig, get_peft_model
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    EvalPrediction,
    Trainer,
    TrainingArguments,
)

from gossipd.transformers import GossipCallback  # added

BASE = "sentence-transformers/all-MiniLM-L6-v2"
STEPS, BATCH, MAX_TOKENS = 400, 16, 32
RATE, HEAD_RATE = 0.003, 0.1  # MiniLM's outputs are small, so the new head needs large weights


def main(arguments: list[str] | None = None) -> None:
    """Train, save the adapter, and test it."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("tables", type=Path, nargs="+")
    parser.add_argument("--topics", type=Path, required=True, help="all categories, one a line")
    parser.add_argument("--output", required=True, help="the folder for the adapter")
    parser.add_argument("--test", type=Path, help="a table on which to measure the accuracy")
    parser.add_argument("--base", default=BASE, help="a model like BERT: its name or folder")
    parser.add_argument("--steps", type=int, default=STEPS)
    parser.add_argument("--batch", type=int, default=BATCH)
    given = parser.parse_args(arguments)

    topics = given.topics.read_text(encoding="utf-8").splitlines()
    tokenizer = AutoTokenizer.from_pretrained(given.base)
    model = AutoModelForSequenceClassification.from_pretrained(
        given.base, id2label=dict(enumerate(topics)), ignore_mismatched_sizes=True
    )
    layers = model.config.num_hidden_layers
    adapters = LoraConfig(
        task_type="SEQ_CLS",
        r=8,
        lora_alpha=16,
        target_modules=["query", "value"],
        layers_to_transform=list(range(layers // 2, layers)),  # the upper half, to save time
    )
    model = get_peft_model(model, adapters)
    head = model.classifier.modules_to_save["default"].weight
    others = [
        weight for weight in model.parameters() if weight.requires_grad and weight is not head
    ]
    groups = [{"params": others, "lr": RATE}, {"params": [head], "lr": HEAD_RATE}]

    def examples(table: Path) -> list[dict[str, Any]]:
        return [
            {
                **tokenizer(row["text"], truncation=True, max_length=MAX_TOKENS),
                "labels": topics.index(row["category"]),
            }
            for row in rows_of(table)
        ]

    trainer = Trainer(
        model,
        TrainingArguments(
            given.output,
            max_steps=given.steps,
            per_device_train_batch_size=given.batch,
            train_sampling_strategy="group_by_length",
            save_strategy="no",
            report_to="none",
        ),
        train_dataset=[example for table in given.tables for example in examples(table)],
        processing_class=tokenizer,
        optimizers=(torch.optim.AdamW(groups, weight_decay=0.0), None),
        compute_metrics=accuracy,
        callbacks=[GossipCallback()],  # added
    )
    trainer.train()
    trainer.save_model()
    trainer.save_state()
    if given.test:
        trainer.save_metrics("eval", trainer.evaluate(examples(given.test)))


def rows_of(table: Path) -> list[dict[str, str]]:
    """The rows of a CSV file."""
    with table.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.DictReader(file))


def accuracy(found: EvalPrediction) -> dict[str, float]:
    """The share of questions whose topic is right."""
    return {"accuracy": float((found.predictions.argmax(1) == found.label_ids).mean())}


if __name__ == "__main__":
    main()
