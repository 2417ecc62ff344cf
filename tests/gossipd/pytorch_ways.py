"""Ways in which people use PyTorch. Each one changes a part of an ordinary script."""

import copy
from functools import partial

import pytest
import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

WIDTH = 64  # torchao and bitsandbytes quantize the state of 4,096 values or more
HELD_OUT = 101


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Linear(WIDTH, WIDTH, bias=False)
        self.head = nn.Linear(WIDTH, 2, bias=False)

    def forward(self, x):
        return self.head(self.body(x).tanh())


class Ordinary:
    names_optimizer = True

    def __init__(self):
        self.peer = None
        self.model = self.prepare(Network())
        self.optimizer = self.optimize([p for p in self.model.parameters() if p.requires_grad])
        self.held_out = torch.randn(HELD_OUT, WIDTH)

    def prepare(self, model):
        return model

    def optimize(self, weights):
        return torch.optim.SGD(weights, lr=0.1, momentum=0.9)

    def predict(self, x):
        return self.model(x)

    def backward(self, x):
        loss = (self.predict(x) - x[:, :2]).square().mean()
        loss.backward()
        return loss.detach()

    def update(self, x):
        loss = self.backward(x)
        self.optimizer.step()
        return loss

    def step(self, x):
        self.model.zero_grad()
        loss = self.update(x)
        if self.peer is not None:
            self.peer.report(batch_size=len(x))
            self.peer.step(loss=loss)

    def evaluate(self):
        return {"accuracy": 50 / len(self.predict(self.held_out))}


class CompiledModel(Ordinary):
    def prepare(self, model):
        return torch.compile(model, fullgraph=True)


class CompiledInPlace(Ordinary):
    def prepare(self, model):
        model.compile(fullgraph=True)
        return model


class CompiledLayer(Ordinary):
    def prepare(self, model):
        model.body = torch.compile(model.body)
        return model


class CompiledAfterAttach(Ordinary):
    def predict(self, x):
        return torch.compile(self.model, fullgraph=True)(x)


class CompiledFunction(Ordinary):
    def predict(self, x):
        return torch.compile(Ordinary.predict, fullgraph=True)(self, x)


class CompiledOptimizer(Ordinary):
    def update(self, x):
        loss = self.backward(x)
        torch.compile(self.optimizer.step)()
        return loss


class CompiledStep(Ordinary):
    def step(self, x):
        torch.compile(Ordinary.step)(self, x)


class CompiledStepOfUnnamedOptimizer(CompiledStep):
    names_optimizer = False


class SignDescent(torch.optim.Optimizer):
    """Unlike torch's SGD and Adam, it does not end the compiler's graph by itself."""

    @torch.no_grad()
    def step(self):
        for weight in self.param_groups[0]["params"]:
            weight.sub_(torch.sign(weight.grad), alpha=0.001)


class CompiledStepOfOwnOptimizer(CompiledStep):
    def optimize(self, weights):
        return SignDescent(weights, {})


class CompiledClosure(CompiledStep):
    """It reports no loss, so the guard reads its gradients."""

    def update(self, x):
        self.optimizer.step(lambda: self.backward(x))


class Wrapper:
    def __init__(self, optimizer):
        self.optimizer = optimizer

    def step(self):
        self.optimizer.step()


class WrappedOptimizer(Ordinary):
    def optimize(self, weights):
        return Wrapper(super().optimize(weights))


class CompiledWrappedOptimizer(WrappedOptimizer, CompiledStep):
    pass


class AccumulatedAndClipped(Ordinary):
    def backward(self, x):
        losses = [Ordinary.backward(self, part) for part in x.chunk(2)]
        nn.utils.clip_grad_norm_(self.model.parameters(), 0.5)
        return sum(losses)


class MixedPrecision(Ordinary):
    def optimize(self, weights):
        self.scaler = torch.amp.GradScaler("cpu")
        return torch.optim.AdamW(weights, fused=True)

    def update(self, x):
        with torch.autocast("cpu"):
            loss = self.predict(x).float().square().mean()
        self.scaler.scale(loss).backward()
        self.scaler.step(self.optimizer)
        self.scaler.update()
        return loss


class Bfloat16(Ordinary):
    def prepare(self, model):
        return model.bfloat16()

    def predict(self, x):
        return self.model(x.bfloat16())


class Checkpointed(Ordinary):
    def predict(self, x):
        return checkpoint(self.model, x, use_reentrant=False)


class NormalizedWithDropout(Ordinary):
    def prepare(self, model):
        return nn.Sequential(nn.BatchNorm1d(WIDTH), nn.Dropout(), model)


class Reloaded(Ordinary):
    def update(self, x):
        self.optimizer.load_state_dict(copy.deepcopy(self.optimizer.state_dict()))
        return super().update(x)


class LibraryOptimizer(Ordinary):
    def __init__(self, library, name):
        self.optimize = getattr(pytest.importorskip(f"{library}.optim"), name)
        super().__init__()


class QuantizedBody(Ordinary):
    """torchao's configurations for inference freeze the body, and those for training do not."""

    def __init__(self, module, name):
        self.config = getattr(pytest.importorskip(f"torchao.{module}"), name)()
        super().__init__()

    def prepare(self, model):
        pytest.importorskip("torchao").quantize_(model, self.config, lambda _, name: name == "body")
        return model


class Nf4Body(Ordinary):
    def prepare(self, model):
        weight = pytest.importorskip("torchao.quantization").to_nf4(model.body.weight.data, 64, 16)
        model.body.weight = nn.Parameter(weight, requires_grad=False)
        return model


CLASSES = [
    Ordinary,
    CompiledModel,
    CompiledInPlace,
    CompiledLayer,
    CompiledAfterAttach,
    CompiledFunction,
    CompiledOptimizer,
    CompiledStep,
    CompiledStepOfUnnamedOptimizer,
    CompiledStepOfOwnOptimizer,
    CompiledClosure,
    WrappedOptimizer,
    CompiledWrappedOptimizer,
    AccumulatedAndClipped,
    MixedPrecision,
    Bfloat16,
    Checkpointed,
    NormalizedWithDropout,
    Reloaded,
    Nf4Body,
]
TRAINING = "prototype.quantized_training"
WAYS = {way.__name__: way for way in CLASSES} | {
    "torchao AdamW8bit": partial(LibraryOptimizer, "torchao", "AdamW8bit"),
    "torchao AdamW4bit": partial(LibraryOptimizer, "torchao", "AdamW4bit"),
    "torchao AdamWFp8": partial(LibraryOptimizer, "torchao", "AdamWFp8"),
    "bitsandbytes AdamW8bit": partial(LibraryOptimizer, "bitsandbytes", "AdamW8bit"),
    "frozen int8": partial(QuantizedBody, "quantization", "Int8WeightOnlyConfig"),
    "frozen float8": partial(QuantizedBody, "quantization", "Float8WeightOnlyConfig"),
    "trained int8": partial(QuantizedBody, TRAINING, "int8_weight_only_quantized_training"),
    "int8 products": partial(QuantizedBody, TRAINING, "int8_mixed_precision_training"),
}
