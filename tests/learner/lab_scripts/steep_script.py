"""One of three owners, whose losses are parabolas. The last one's is steep, and its optimum is far.

Plain averaging with Adam ends at the median of the optima, which is 0.15 of the pooled optimum.
"""

import torch

import gossipd

WEIGHTS = 20_000


def main():
    kind = gossipd.config(kind="equal")["kind"]
    owner, _ = gossipd.part()
    noise = torch.randn(WEIGHTS, generator=torch.Generator().manual_seed(0))
    steepness = torch.tensor([[1.0], [1.0], [4.0]]).expand(3, WEIGHTS)
    optima = torch.tensor([[-0.2], [0.2], [2.0]]).expand(3, WEIGHTS)
    if kind == "other optima":
        optima = optima * noise.clamp(-1.5, 1.5)
    if kind == "other slopes":
        steepness = steepness * noise.exp()
    pooled = (steepness * optima).sum(0) / steepness.sum(0)
    model = torch.nn.ParameterList([torch.zeros(WEIGHTS)])
    optimizer = torch.optim.Adam(model.parameters())

    def evaluate():
        return {"share": float(model[0].detach() @ pooled / pooled.square().sum())}

    peer = gossipd.attach(model, optimizer, steps=600, evaluate=evaluate)
    while not peer.finished:
        optimizer.param_groups[0]["lr"] = 0.02 * (1 - peer.progress)
        optimizer.zero_grad()
        (steepness[owner] * (model[0] - optima[owner]).square()).sum().backward()
        optimizer.step()


if __name__ == "__main__":
    main()
