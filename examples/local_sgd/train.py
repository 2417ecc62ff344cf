"""Local SGD with `average`. Each owner runs: python train.py DATA_DIR NUMBER OWNERS"""

import sys

import torch
from sklearn.datasets import load_digits

import gossipd

KEY = "digits"
ROUNDS = 30

daemon = gossipd.connect(sys.argv[1])
number = int(sys.argv[2])
owners = int(sys.argv[3])

pixels, digits = map(torch.tensor, load_digits(return_X_y=True))
pixels = pixels.float() / 16
is_test = torch.arange(len(digits)) % 5 == 0
own = torch.where(~is_test & (digits % owners == number))[0]  # no two owners share a digit

torch.manual_seed(0)  # all begin with the same weights
model = torch.nn.Linear(64, 10)
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)


def catch_up() -> int:
    """Load the others' last model, and return the number of its round."""
    mean = daemon.last_mean(model.state_dict(), key=KEY)
    if mean is None:
        return 0
    model.load_state_dict(mean.value)
    print(f"going on after round {mean.number}")
    return mean.number


done = catch_up()
while done < ROUNDS:
    for batch in own[torch.randperm(len(own))].split(64):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(pixels[batch]), digits[batch]).backward()
        optimizer.step()
    try:
        mean = daemon.average(
            model.state_dict(), key=KEY, weight=len(own), min_peers=owners, after=done, keep=True
        )
    except gossipd.AverageFailed as error:
        if error.why != "late":
            raise
        done = catch_up()  # these weights were trained from an older mean
        continue
    model.load_state_dict(mean.value)
    done = mean.number
    accuracy = (model(pixels[is_test]).argmax(1) == digits[is_test]).float().mean()
    print(f"round {done} with {', '.join(mean.peers)}: accuracy {accuracy:.3f}")
