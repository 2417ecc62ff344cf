"""Byzantine attacks, which test robust rules: the forged messages that an attacker sends.

Start reading at `attack`, the interface. `common` has the attacks that send every neighbour the
same message, and `targeted` those that send each another one. `build` makes an attack from its
name; `learner.job.byzantine.attacks` parses and checks the names without importing torch.

An attacker's *victims* are its honest neighbours, and its *accomplices* are the other attackers. In
shapes, h is the number of honest messages, v the number of victims, and m the length of a message.
"""
