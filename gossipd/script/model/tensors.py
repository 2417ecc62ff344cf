"""Copies a script's torch tensors to the vector in shared memory, and back.

With FSDP2, each process has only a shard of a tensor. Such a tensor is a DTensor, which is
recognized by its method `to_local`. A *wrapper* is a subclass of Tensor that keeps its values in
other tensors, such as a quantized weight; `plain` reads it, and `assign` writes it.

Rules kept here:
- the vector is float32. It has the parameters first, and then the buffers;
- a 16-bit tensor holds its part of the vector rounded. The *remainder* stays in the vector, so that
  changes below the tensor's last bit add up over the rounds. A remainder is dropped if the value
  would no longer round to the script's, as for a weight that the script has set to zero;
- a tensor has the name that it has in the state_dict of the model without wrappers such as
  DistributedDataParallel;
- tensors are looked up by their names at each use: `model.to(…)`, `load_state_dict(assign=True)`
  and assignments put new tensors into a model;
- tensors are copied in batches. A `Bucket` gathers a batch into one flat tensor, and scatters it
  back. A batch has at most a quarter of the model, so the device needs no memory for a second one.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, cast

from gossipd.script.model.buckets import (
    COPY_VALUES,
    MAX_VALUES,
    Bucket,
    batches,
    norms,
    on_host,
    pieces,
    read_scalars,
)
from gossipd.script.model.names import unwrapped_name
from gossipd.script.model.pruning import OUTVOTED, is_outvoted, mask_names
from gossipd.script.model.selection import (
    UNDECLARED,
    Roles,
    StateExtras,
    averaged_buffers,
    is_finite,
    select,
    without,
)
from gossipd.script.processes.ranks import Ranks, sharded_like
from gossipd.script.protocol import Refused
from gossipd.script.subclasses import assign, plain

if TYPE_CHECKING:
    import torch

    Part = tuple[torch.Tensor, torch.Tensor | None]  # a tensor, and its part of a vector

Shapes = list[tuple[str, tuple[int, ...]]]
Ranges = Sequence[tuple[int, int]]
"""Parts of the vector as pairs (start, stop), where stop is excluded."""
Say = Callable[[str], None]
# The last bits of a float32 that may depend on the order in which a peer has averaged.
NOISY_BITS = 6


class Sample(Protocol):
    """A small array, which may be on a device."""

    def tolist(self) -> list[float]:
        """Wait for the values."""


class Weights(Protocol):
    """The weights that a script trains, and their conversion to and from a flat vector.

    A vector is a writable buffer of float32 values. All processes but the first pass None in its
    place. The argument `buffers` says whether the vector includes the model's buffers.
    """

    parameters: Shapes
    buffers: Shapes
    state_extras: StateExtras

    def write(self, out: memoryview | None, *, buffers: bool, is_loaded: bool = False) -> bool:
        """Copy the weights to `out`. Returns whether they differ from what it held.

        `is_loaded` says that the weights were last loaded from `out`, which then keeps its
        remainders."""

    def replace(
        self, source: memoryview | None, *, buffers: bool, ranges: Ranges | None = None
    ) -> None:
        """Copy `source` to the weights: to all, or to the tensors with values in `ranges`."""

    def add(
        self, source: memoryview | None, sent: memoryview | None, *, buffers: bool, ranges: Ranges
    ) -> None:
        """After an overlap, add the mixing's change, `source` − `sent`, to the tensors with values
        in `ranges`. `sent` is the vector from before the mixing, and may be overwritten.
        """

    def are_finite(self, *, buffers: bool, parameters: bool = True) -> bool:
        """Whether this process's shards have no NaN or infinity. The flags say what is checked."""

    def distance(self, source: memoryview | None) -> float:
        """Compute the Euclidean distance of the parameters from those in `source`; 0 for None."""

    def sample(self) -> Sample:
        """Copy a few values, to see whether the weights have changed. This does not wait."""


class Tensors:
    """Implements `Weights`, which documents the methods, for a module or a dictionary of tensors.

    With several processes, `ranks.whole` gathers a tensor from its shards, and `own_shards`
    broadcasts a part of the vector. Both are collective operations. So a process without the
    vector goes through the same tensors in the same order, with None for each part.
    """

    def __init__(
        self,
        model: torch.nn.Module | Mapping[str, torch.Tensor],
        ranks: Ranks,
        say: Say = warnings.warn,
        roles: Roles = UNDECLARED,
    ) -> None:
        """`say` prints a warning about a tensor that is not exchanged. Raises Refused if the
        tensors cannot be averaged.
        """
        self._ranks = ranks
        self._say = say
        self._model = model
        self._reported: set[str] = set()  # the names of the tensors with a printed warning
        self._paths: dict[str, list[str]] = {}  # by name, the attributes that lead to a tensor
        self._attributes: dict[str, str] = {}  # the same for plain attributes, as a dotted path
        if isinstance(model, Mapping):
            self._parameters = dict(without(model.items(), roles.personal))
            self._buffers = {}
            self.state_extras = {}
            ranks.check(self._parameters.values())
        else:
            _refuse_without_values(model)
            ranks.check(weight for weight in model.parameters() if weight.requires_grad)
            selection = select(model, roles)
            self._parameters = selection.parameters
            self._buffers = selection.buffers
            self._attributes = selection.attributes
            self.state_extras = selection.state_extras
            self._find_paths(model)
            # The names of all buffers so far, to notice buffers that the script adds later.
            self._seen_buffers = {name for name, _ in model.named_buffers()}
        not_float = [
            name for name, tensor in self._parameters.items() if not tensor.dtype.is_floating_point
        ]
        if not_float:
            dtype = self._parameters[not_float[0]].dtype
            raise Refused(f"{not_float[0]} is {dtype}; only floating-point tensors can be averaged")
        if not any(tensor.numel() for tensor in self._parameters.values()):
            raise Refused(
                "the model has no trainable tensors: every parameter has requires_grad = False, or"
                " is personal; attach after the layers that you train were added"
            )
        self.parameters = [(name, tuple(tensor.shape)) for name, tensor in self._parameters.items()]
        self.buffers = [(name, tuple(tensor.shape)) for name, tensor in self._buffers.items()]
        self._masks = mask_names(self._buffers, self._parameters)
        self._bucket_values = min(COPY_VALUES, dimension(self.parameters) // 4)

    def write(
        self,
        out: memoryview | None,
        *,
        buffers: bool,
        is_loaded: bool = False,
        ranges: Ranges | None = None,
    ) -> bool:
        if buffers:
            self._look_for_more_buffers()
        pairs = on_host(self._wholes(out, buffers, ranges), self._bucket_values)
        return self.write_all(pairs, is_loaded=is_loaded)

    def write_all(
        self, pairs: Iterable[tuple[torch.Tensor, torch.Tensor]], *, is_loaded: bool
    ) -> bool:
        """Like `write`, for tensors on the CPU, each with its part of the vector."""
        is_changed = False
        for values, part in pairs:
            if is_loaded and _is_coarse(values):
                is_changed |= _write_with_remainders(values, part)
            else:
                is_changed = is_changed or _differs(values, part)
                part.copy_(values)
        return is_changed

    def replace(
        self, source: memoryview | None, *, buffers: bool, ranges: Ranges | None = None
    ) -> None:
        self.load_shards(self._own(self.parts(source, buffers, ranges)))
        self._round_masks()

    def add(
        self, source: memoryview | None, sent: memoryview | None, *, buffers: bool, ranges: Ranges
    ) -> None:
        import torch

        new_parts = list(self.parts(source, buffers, ranges))
        changes = list(self.parts(sent, buffers, ranges))
        # Both lists have the parameters first. Count those that are in `ranges`.
        parameter_count = len(list(self.parts(None, False, ranges)))
        # `changes` has views of `sent`, which now becomes the mixing's change.
        for (tensor, new), (_, old) in zip(new_parts, changes, strict=True):
            if new is None or old is None:
                continue
            if _is_coarse(tensor):  # the remainders stay in the vector
                old.copy_(_rounded(new, tensor).sub_(_rounded(old, tensor)))
            else:
                torch.sub(new, old, out=old)
        for targets, parts in batches(self._own(changes[:parameter_count]), self._bucket_values):
            bucket = Bucket(targets)
            values = bucket.gather(targets, bucket.dtype)
            bucket.scatter(values.add_(bucket.gather(parts, torch.float32)), targets)
        self._add_to_buffers(new_parts[parameter_count:], changes[parameter_count:])
        self._round_masks()

    def _round_masks(self) -> None:
        for name in self._masks:
            mask = local_shard(self._buffers[name])
            if is_outvoted(mask):
                self._say_once(name, OUTVOTED.format(name))
            mask.round_()

    def _add_to_buffers(self, mixed: Sequence[Part], changes: Sequence[Part]) -> None:
        """Add the mixing's change to the buffers, so that they keep what they have gathered since
        they were sent, such as BatchNorm's statistics.

        A buffer whose mixed values are all non-negative may be a variance or a mask. So the change
        takes no value below 0: a positive one gets its mixed value instead, and a zero stays.
        """
        # All processes gather each buffer, but only the first has parts to compute with.
        wholes = (
            (self._ranks.whole(tensor), new, change)
            for (tensor, new), (_, change) in zip(mixed, changes, strict=True)
        )
        needed = (
            (whole, (new, change))
            for whole, new, change in wholes
            if new is not None and change is not None
        )
        for values, (new, change) in on_host(needed, self._bucket_values):
            change.add_(values)
            if (new >= 0).all():
                is_kept = (change > 0) | (values < 0)
                change.copy_(change.where(is_kept, new * (values > 0)))
        self.load_shards(self._own(changes), drops_noise=False)  # which has the new values by now

    def are_finite(self, *, buffers: bool, parameters: bool = True) -> bool:
        tensors = self.current_parameters() if parameters else []
        if buffers:
            tensors += self._current_buffers()
        parts = [local_shard(tensor) for tensor in tensors if tensor.is_floating_point()]
        # A finite norm proves that all values are finite, and needs no memory. But the norm of
        # finite values can overflow, so otherwise check each value.
        return all(
            math.isfinite(norm) or is_finite(part)
            for part, norm in zip(parts, norms(parts, 2), strict=True)
        )

    def distance(self, source: memoryview | None) -> float:
        return self.distance_of(self._wholes(source, False))

    def distance_of(self, pairs: Iterable[tuple[torch.Tensor, torch.Tensor]]) -> float:
        """Compute the distance of plain tensors from their parts of a vector, on their devices."""
        import torch

        distances: list[Any] = []
        for tensors, parts in batches(pairs, self._bucket_values):
            if tensors[0].is_cpu:  # on the CPU, each batch has one tensor
                distances.append(_distance_on_host(tensors[0], parts[0]))
                continue
            bucket = Bucket(tensors)
            difference = bucket.copy(parts, torch.float32)
            torch._foreach_sub_(bucket.views(difference), tensors)
            distances.append(torch.linalg.vector_norm(difference))
            del difference  # before the next bucket takes its memory
        return math.hypot(*read_scalars(distances))

    def sample(self) -> Sample:
        """Copy the first 64 values of this process's shard of the largest parameter."""
        local = local_shard(max(self.current_parameters(), key=lambda tensor: tensor.numel()))
        return plain(local).flatten()[:64].clone()

    def tensors(self) -> list[torch.Tensor]:
        """The parameters and buffers that the model still has."""
        known = {**self._parameters, **self._buffers}
        return [
            current for name in known if (current := self._current(name, known[name])) is not None
        ]

    def _wholes(
        self, vector: memoryview | None, buffers: bool, ranges: Ranges | None = None
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Yield each gathered tensor, and its part of the vector. A process without the vector
        yields nothing, but helps to gather."""
        for tensor, part in self.parts(vector, buffers, ranges):
            whole = self._ranks.whole(tensor)
            if part is not None:
                yield whole, part

    def _own(self, pairs: Iterable[Part]) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Yield this process's shard of each tensor, and of its part."""
        import torch

        own = own_shards(pairs, self._ranks, torch.float32, self._bucket_values)
        return ((local_shard(tensor), part) for tensor, part in own)

    def load_shards(
        self, pairs: Iterable[tuple[torch.Tensor, torch.Tensor]], *, drops_noise: bool = True
    ) -> None:
        """Copy float32 values into each shard. `drops_noise` applies `_for_rounding`."""
        import torch

        for targets, parts in batches(pairs, self._bucket_values):
            if not targets[0].is_floating_point():
                for target, part in zip(targets, parts, strict=True):
                    target.copy_(part.round())
                continue
            # On the CPU, a batch has a single tensor. With 32 bits or more, it needs no rounding,
            # and is copied directly.
            if targets[0].is_cpu and targets[0].dtype.itemsize >= 4:
                assign(targets[0], parts[0])
                continue
            bucket = Bucket(targets)
            values = bucket.gather(parts, torch.float32)
            bucket.scatter(_for_rounding(values, targets[0]) if drops_noise else values, targets)
            del values  # before the next bucket takes its memory

    def current_parameters(self) -> list[torch.Tensor]:
        """The parameters as the model has them now. Raises Refused if one no longer fits."""
        for name, shape in self.parameters:
            current = self._current(name, self._parameters[name])
            if current is None or current.shape != shape:
                raise Refused(
                    f"{_describe_change(name, shape, current)}, so it cannot be averaged any"
                    " more. Change the model (resize_token_embeddings, a new head) before"
                    " gossipd.attach"
                )
            self._parameters[name] = current
        return list(self._parameters.values())

    def finder_of(self, weight: torch.Tensor) -> Callable[[], torch.Tensor]:
        """Return a function that looks up only one of the `current_parameters` again."""
        name = next(name for name, known in self._parameters.items() if known is weight)

        def find() -> torch.Tensor:
            current = self._current(name, weight)
            return current if current is not None and current.shape == weight.shape else weight

        return find

    def _current_buffers(self) -> list[torch.Tensor]:
        """Return the buffers that the model has now.

        If the model has dropped a buffer or replaced it by a tensor of another shape, such as a
        cache that grows, the old tensor takes its place, so that the vector keeps its layout.
        Raises Refused if the old tensor itself has changed its shape.
        """
        for name, shape in self.buffers:
            old = self._buffers[name]
            current = self._current(name, old)
            if current is not None and current.shape == shape:
                self._buffers[name] = current
            elif old.shape == shape:
                self._say_once(
                    name, f"{_describe_change(name, shape, current)}: it is no longer exchanged"
                )
            else:
                raise Refused(
                    f"{_describe_change(name, shape, old)}; call the model with one batch before"
                    ' attach, or set model.buffers = "keep" in the job'
                )
        return list(self._buffers.values())

    def _current(self, name: str, old: torch.Tensor) -> torch.Tensor | None:
        """Return the tensor that the model now has under `name`. That may still be `old`, or None
        if the tensor has left the model.
        """
        model = self._model
        if isinstance(model, Mapping):
            return model.get(name)
        if name in self._attributes:
            layer, _, attribute = self._attributes[name].rpartition(".")
            return vars(model.get_submodule(layer)).get(attribute)
        current = _tensor_at(model, self._paths[name])
        if current is None:  # pruning and wrappers move a tensor to another place
            self._find_paths(model)
            current = _tensor_at(model, self._paths[name])
        # After a forward pass, FSDP2 puts a temporary gathered copy in place of the DTensor. Values
        # written there would be lost, so keep the DTensor.
        is_gathered = (
            current is not None and hasattr(old, "to_local") and not hasattr(current, "to_local")
        )
        return old if is_gathered else current

    def _find_paths(self, model: torch.nn.Module) -> None:
        """Note where in the model each exchanged tensor is now. A tensor is recognized by its
        identity, or else by its name.
        """
        known = {**self._parameters, **self._buffers}
        names = {id(tensor): name for name, tensor in known.items()}
        for path, tensor in [*model.named_parameters(), *model.named_buffers()]:
            if (name := names.get(id(tensor)) or unwrapped_name(model, path)) in known:
                self._paths[name] = path.split(".")

    def _look_for_more_buffers(self) -> None:
        """Warn that buffers which the script has added since it attached are not exchanged."""
        model = self._model
        if isinstance(model, Mapping):
            return
        if not (new := {name for name, _ in model.named_buffers()} - self._seen_buffers):
            return
        self._seen_buffers |= new
        self._current_buffers()  # refreshes `_buffers`: a new name may belong to a moved buffer
        exchanged = {id(buffer) for buffer in self._buffers.values()}
        for name, buffer in averaged_buffers(model):
            if name in new and id(buffer) not in exchanged:
                self._say_once(
                    name, f"the buffer {name} was made after attach: it is not exchanged"
                )

    def _say_once(self, name: str, text: str) -> None:
        if name not in self._reported and self._ranks.is_first:
            self._reported.add(name)
            self._say(text)

    def parts(
        self, vector: memoryview | None, buffers: bool, ranges: Ranges | None = None
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor | None]]:
        """Yield each tensor with its view of `vector`, or with None if there is no vector. If
        `ranges` is given, tensors without values in them are left out.
        """
        import torch

        flat = None if vector is None else torch.frombuffer(vector, dtype=torch.float32)
        tensors = [*self.current_parameters(), *(self._current_buffers() if buffers else ())]
        stop = 0
        for tensor in tensors:
            start = stop
            stop = stop + tensor.numel()
            if overlaps(start, stop, ranges):
                yield tensor, None if flat is None else flat[start:stop].view(tensor.shape)


def _distance_on_host(tensor: torch.Tensor, other: torch.Tensor) -> float:
    """Compute the Euclidean distance of two CPU tensors, without a large copy. `other` is
    float32."""
    differences = (values - others for values, others in _piece_pairs(tensor, other))
    return math.sqrt(sum(float(difference.dot(difference)) for difference in differences))


def _differs(tensor: torch.Tensor, other: torch.Tensor) -> bool:
    return any(not values.float().equal(others) for values, others in _piece_pairs(tensor, other))


def _piece_pairs(a: torch.Tensor, b: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    return zip(pieces(a.reshape(-1)), pieces(b.reshape(-1)), strict=True)


def is_distributed(tensor: torch.Tensor, ranks: Ranks) -> bool:
    """Whether reading or writing all of a tensor takes a collective operation."""
    return ranks.count > 1 or hasattr(tensor, "to_local")


def own_shards(
    pairs: Iterable[Part], ranks: Ranks, dtype: Any, max_values: float = MAX_VALUES
) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Yield each tensor with this process's shard of its part of the vector, in any order and on
    any device. All processes call this, because the first process has to broadcast the parts."""
    for tensors, parts in batches(pairs, max_values, max_on_host=max_values):
        if not any(is_distributed(tensor, ranks) for tensor in tensors):
            yield from zip(tensors, cast("list[torch.Tensor]", parts), strict=True)
            continue
        bucket = Bucket(tensors)
        flat = bucket.gather(parts, dtype)
        ranks.broadcast(flat)
        for tensor, whole in zip(tensors, bucket.views(flat), strict=True):
            yield tensor, local_shard(sharded_like(tensor, whole))


def local_shard(tensor: torch.Tensor) -> torch.Tensor:
    """The values that this process has of a tensor, without a copy."""
    detached = tensor.detach()
    return detached.to_local() if hasattr(detached, "to_local") else detached


def _for_rounding(value: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    """Round away the last NOISY_BITS bits of float32 values before a copy to a 16-bit `target`.

    A mean of 16-bit numbers often lies halfway between two 16-bit numbers. Its noisy bits would
    then decide the direction of the rounding, and peers would get different weights.
    """
    import torch

    if target.dtype.itemsize >= 4:
        return value
    # Round the bit pattern to the nearest multiple of `unit`.
    unit = 1 << NOISY_BITS
    return (value.view(torch.int32) + unit // 2).bitwise_and_(-unit).view(torch.float32)


def _is_coarse(tensor: torch.Tensor) -> bool:
    """Whether a tensor holds the vector's values only rounded, and leaves remainders."""
    return tensor.is_floating_point() and tensor.dtype.itemsize < 4


def _rounded(values: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    """Return float32 values as the coarse `target` would hold them."""
    return _for_rounding(values, target).to(target.dtype).float()


def _write_with_remainders(tensor: torch.Tensor, part: torch.Tensor) -> bool:
    """Write a coarse CPU tensor to its part of the vector, and keep the part's remainders. Returns
    whether the tensor has changed since it was loaded from there."""
    import torch

    is_changed = False
    for coarse, loaded in _piece_pairs(tensor, part):
        values = coarse.float()
        held = _rounded(loaded, tensor)
        is_changed = is_changed or not values.equal(held)
        precise = loaded.sub_(held).add_(values)
        torch.where(_rounded(precise, tensor) == values, precise, values, out=loaded)
    return is_changed


def _tensor_at(model: torch.nn.Module, path: Sequence[str]) -> torch.Tensor | None:
    """Return the parameter or buffer at a path, or None. It avoids `getattr`, because pruning
    replaces the attribute by a computed tensor."""
    module: Any = model
    for part in path[:-1]:
        if (module := module._modules.get(part)) is None:  # noqa: SLF001
            return None
    for registry in (module._parameters, module._buffers):  # noqa: SLF001
        if path[-1] in registry:
            tensor: torch.Tensor | None = registry[path[-1]]
            return tensor
    return None


def _describe_change(name: str, shape: tuple[int, ...], current: torch.Tensor | None) -> str:
    if current is None:
        return f"{name} has left the model since attach"
    return f"{name} had the shape {list(shape)} at attach and has {list(current.shape)} now"


def overlaps(start: int, stop: int, ranges: Ranges | None) -> bool:
    """Whether the values from `start` to before `stop` are partly in `ranges`; None is all."""
    return ranges is None or any(begin < stop and start < end for begin, end in ranges)


def _refuse_without_values(model: torch.nn.Module) -> None:
    from torch.nn.parameter import is_lazy

    for name, tensor in [*model.named_parameters(), *model.named_buffers()]:
        if is_lazy(tensor):
            raise Refused(
                f"{name} has no shape yet, because its layer is lazy; call the model with one batch"
                " before attach"
            )
        if tensor.is_meta:
            raise Refused(f"{name} has no values (device 'meta'); load the model before attach")


def dimension(shapes: Shapes) -> int:
    """The number of values in tensors of these shapes."""
    return sum(math.prod(shape) for _, shape in shapes)
