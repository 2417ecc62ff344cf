"""An ordinary Flower app, without a line for gossipd. It tells six clusters of points apart, of
which each owner has only some.

    gossipd local --peers 2 examples/flower_app
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

CLASSES = 6
FEATURES = 8
POINTS = 100  # of each class
BATCH = 50

client = ClientApp()
server = ServerApp()


def points(classes: Sequence[int], *, seed: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Draw points around the centres of these classes, and return them with their labels."""
    generator = torch.Generator().manual_seed(seed)
    labels = torch.tensor(classes).repeat(POINTS)
    noise = torch.randn(len(labels), FEATURES, generator=generator)
    return 3 * torch.eye(FEATURES)[labels] + noise, labels


def model_of(message: Message) -> torch.nn.Module:
    """Build the model with the weights in a message."""
    model = torch.nn.Linear(FEATURES, CLASSES)
    model.load_state_dict(message.content["arrays"].to_torch_state_dict())
    return model


def train(message: Message, context: Context) -> Message:
    """Train one epoch on this owner's classes."""
    index = context.node_config["partition-id"]
    count = min(CLASSES, context.node_config["num-partitions"])
    inputs, labels = points(range(index % count, CLASSES, count), seed=1 + index)
    model = model_of(message)
    optimizer = torch.optim.SGD(model.parameters(), lr=message.content["config"]["lr"])
    for batch, targets in zip(inputs.split(BATCH), labels.split(BATCH), strict=True):
        optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(model(batch), targets)
        torch.autograd.backward(loss)
        optimizer.step()
    metrics = MetricRecord({"train_loss": loss.item(), "num-examples": len(labels)})
    content = RecordDict({"arrays": ArrayRecord(model.state_dict()), "metrics": metrics})
    return Message(content, reply_to=message)


def evaluate(message: Message, context: Context) -> Message:
    """Score the model on new points of all classes."""
    inputs, labels = points(range(CLASSES), seed=0)
    with torch.no_grad():
        logits = model_of(message)(inputs)
    metrics = {
        "eval_loss": torch.nn.functional.cross_entropy(logits, labels).item(),
        "eval_acc": (logits.argmax(1) == labels).float().mean().item(),
        "num-examples": len(labels),
    }
    return Message(RecordDict({"metrics": MetricRecord(metrics)}), reply_to=message)


def main(grid: Grid, context: Context) -> None:
    """Run FedAvg, and save its model."""
    result = FedAvg().start(
        grid=grid,
        initial_arrays=ArrayRecord(torch.nn.Linear(FEATURES, CLASSES).state_dict()),
        train_config=ConfigRecord({"lr": context.run_config["learning-rate"]}),
        num_rounds=context.run_config["num-server-rounds"],
    )
    torch.save(result.arrays.to_torch_state_dict(), "final_model.pt")
    print("saved final_model.pt")


client.train()(train)
client.evaluate()(evaluate)
server.main()(main)
