"""Loops that report no loss, and further odd but healthy tasks for them."""

from dataclasses import dataclass

import torch
from torch import nn

import gossipd
from tests.gossipd import odd_scripts as odd


@dataclass
class Silent:
    """Trains a task of `odd_scripts` with one `kind` of loop."""

    task: odd.Regression
    kind: str = "plain"

    def error(self):
        return self.task.error()

    def train(self, folder, **options):
        task = self.task
        weights = list(task.model.parameters())
        parts = [weights[:2], weights[2:]] if self.kind == "two optimizers" else [weights]
        optimizers = [odd.OPTIMIZERS[task.optimizer_name](part, task.rate_scale) for part in parts]
        if self.kind == "fused":
            optimizers = [type(optimizers[0])(weights, lr=optimizers[0].defaults["lr"], fused=True)]
        # The scale overflows in the first steps.
        scaler = torch.amp.GradScaler(
            "cpu", 2.0**127, backoff_factor=2.0**-110, enabled=self.kind in ("scaler", "fused")
        )
        is_unnamed = self.kind in ("unnamed", "by hand", "replayed")
        peer = gossipd.attach(
            task.model, None if is_unnamed else optimizers, data_dir=folder, **options
        )

        def backward():
            task.model.zero_grad()
            loss = task.loss()
            overflow = 1e3 if scaler.is_enabled() and not task.step else 1
            scaler.scale(loss * overflow).backward()
            if self.kind == "clipped":
                nn.utils.clip_grad_norm_(weights, 1.0)
            return loss

        while not peer.finished:
            loss = None if self.kind == "closure" else backward()
            for optimizer in optimizers:
                rate = optimizer.defaults["lr"] * task.rate()
                optimizer.param_groups[0]["lr"] = rate
                if self.kind == "closure":
                    optimizer.step(backward)
                elif self.kind == "by hand" or (self.kind == "replayed" and task.step >= 3):
                    for weight in weights:
                        if weight.grad is not None:
                            weight.detach().sub_(weight.grad, alpha=rate)
                else:
                    scaler.step(optimizer)
            scaler.update()
            task.step += 1
            if is_unnamed:
                peer.step()
            elif self.kind == "each loss" or (self.kind == "some losses" and task.step % 7 == 0):
                peer.step(loss=loss)


def network(outputs, activation=nn.ReLU):
    model = nn.Sequential(nn.Linear(8, 16), activation(), nn.Linear(16, outputs))
    random = torch.Generator().manual_seed(0)
    for weight in model.parameters():
        nn.init.uniform_(weight, -0.3, 0.3, generator=random)
    return model


class Deep(odd.Regression):
    def new_model(self):
        return network(1)


class Saturating(odd.Regression):
    def new_model(self):
        return network(1, nn.Tanh)


class Summed(Deep):
    """A sum over batches of very different sizes."""

    def rate(self):
        return 1.0 if self.optimizer_name == "adam" else 1 / 512

    def loss(self):
        return super().loss() * (512 if self.step % 3 == 0 else 32)


class LargeTargets(odd.Regression):
    def truth(self):
        return 1000 * odd.TRUTH


class Plateau(odd.Regression):
    def new_model(self):
        model = network(1, nn.Identity)
        for weight in model.parameters():
            weight.detach().mul_(1e-6)
        return model

    def truth(self):
        return 10 * odd.TRUTH


class Unfreezing(Summed):
    def loss(self):
        for weight in list(self.model.parameters())[:-1]:
            weight.requires_grad_(self.step > 47)
        return super().loss()


class Classes(odd.Regression):
    rate_scale = 4
    labels = torch.arange(32) % 4

    def new_model(self):
        return network(4)

    def logits(self):
        return self.model(3 * torch.eye(8)[self.labels] + 0.3 * self.batch()[0])

    def loss(self):
        return nn.functional.cross_entropy(self.logits(), self.labels)

    def error(self):
        return self.loss().item()


class HardBatches(Classes):
    """The model converges, and then all labels of a rare batch surprise it."""

    def loss(self):
        labels = self.labels.roll(1) if self.step % 70 == 68 else self.labels
        return nn.functional.cross_entropy(self.logits(), labels)


class WeightedClass(odd.Regression):
    """One record in 23 batches is positive, and weighs as much as all the others."""

    def new_model(self):
        model = nn.Linear(8, 1)
        nn.init.zeros_(model.weight)
        nn.init.constant_(model.bias, -6.5)
        return model

    def loss(self):
        labels = torch.zeros(32, 1)
        labels[0] = self.step % 23 == 11
        logits = self.model(0.5 * self.batch()[0] - labels)
        weight = torch.tensor(23 * 32 - 1)
        return nn.functional.binary_cross_entropy_with_logits(logits, labels, pos_weight=weight)

    def error(self):
        """The loss of a typical positive record."""
        return nn.functional.softplus(-self.model(-torch.ones(8))).item()


class Gan(odd.Regression):
    """The generator and the discriminator take turns."""

    def new_model(self):
        return nn.Sequential(network(8), network(1))

    def loss(self):
        generator, discriminator = self.model
        fake = generator(self.batch()[0])
        softplus = nn.functional.softplus
        if self.step % 2:
            fixed = {name: weight.detach() for name, weight in discriminator.named_parameters()}
            return softplus(-torch.func.functional_call(discriminator, fixed, fake)).mean()
        real = 3 + 0.3 * self.batch()[0]
        return (softplus(discriminator(fake.detach())) + softplus(-discriminator(real))).mean()


class Ppo(odd.Regression):
    """Four steps on each rollout, with a value head and rare large rewards."""

    def new_model(self):
        return network(5, nn.Tanh)

    def loss(self):
        if self.step % 4 == 0:
            self.rollout = self.play()
        states, moves, old_chances, rewards, advantages = self.rollout
        outputs = self.model(states)
        ratio = outputs[:, 1:].softmax(1).gather(1, moves) / old_chances
        gain = torch.minimum(ratio * advantages, ratio.clamp(0.8, 1.2) * advantages)
        return (0.5 * (outputs[:, :1] - rewards).square() - gain).mean()

    @torch.no_grad()
    def play(self):
        states = self.batch()[0]
        outputs = self.model(states)
        chances = outputs[:, 1:].softmax(1)
        moves = torch.multinomial(chances, 1, generator=self.random)
        is_right = moves == states[:, :4].argmax(1, keepdim=True)
        rewards = is_right * torch.where(states[:, 7:] > 2.5, 100.0, 1.0)
        advantages = rewards - outputs[:, :1]
        return states, moves, chances.gather(1, moves), rewards, advantages / advantages.std()
