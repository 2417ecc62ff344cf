"""Measure a compressed exchange at unscaled sizes.

    python -m benchmarks.real_size [--only PART ...] [--millions 10 25 100]

A *draw* is the CPU time in which NumPy draws a Gaussian value for each weight, in the same run.

learner  encode, reduce, apply and hash with 3 bits, at one of 2, 4 and 32 owners. At one of four
         also with two threads
threads  the share of the learner's CPU time in a script's round that is outside its worker threads,
         for each way to exchange
codecs   encode and decode Gaussian values, beside hivemind's 8 bits if that is installed
daemons  two owners, or --owners, with real daemons, the automatic plan and steps of 0.1 s, in the
         first exchanges of a run of 10,000 steps. Sleep stands in for the GPU. Needs root, `ip`
         and `tc`
life     the peaks of two owners' memory in a whole run: its start, checkpoints, the best model,
         exports, a kill and a return, and its end. Only with --only; needs Linux
gpu      the same with the scripts' weights on the simulated GPU, whose own memory does not count.
         Only with --only; needs Linux with glibc 2.33

`learner` and `codecs` have the middle size. `threads` has the largest, and a bound from 100 million
weights on. The daemons' bounds are for two owners: those on CPU time for 25 million weights, and
that on the time in steps for the largest size. It needs a core for each owner's exchange. Exit
code 1 if a bound is missed.
"""

from __future__ import annotations

import argparse
import sys
from functools import partial
from importlib.util import find_spec
from statistics import median, median_low

from benchmarks.helpers.device_counts import DEVICE
from benchmarks.helpers.processes import machine
from benchmarks.real_size import arithmetic, daemons, life, threads
from cli.local.daemons import interrupt_on_sigterm
from learner.kernels.loading import load

PARTS = ("learner", "threads", "codecs", "daemons")
LIFE = "life"
GPU = "gpu"
BOUNDED_WEIGHTS = 25_000_000  # in a smaller model, the costs of any process would dominate
THREADED_WEIGHTS = 100_000_000  # in a smaller model, each message's fixed costs would dominate
MAX_BYTES_BESIDE_GPU = 20  # of the host's memory for each weight
MAX_BYTES = MAX_BYTES_BESIDE_GPU + 6  # a script on the CPU also has its sums and its correction


def check(name: str, value: float, bound: float) -> bool:
    """Print a figure, and return whether it is within its bound."""
    print(f"{name}: {value:.2f} ({'within' if value <= bound else 'MISSES'} {bound})", flush=True)
    return value <= bound


def report_learner(weights: int, exchanges: int) -> list[bool]:
    """Print the medians of the learner's times."""
    learners = arithmetic.Learners(weights)
    results = {owners: learners.time(owners=owners, exchanges=exchanges) for owners in (2, 4, 32)}
    cpu_s = {owners: median(times.cpu_s for times in results[owners]) for owners in results}
    for owners, seconds in cpu_s.items():
        print(f"one of {owners} owners codes an exchange in {seconds:.3f} CPU s", flush=True)
    with_threads = learners.time(owners=4, exchanges=exchanges, threads=2)
    one_thread_s = median(times.wall_s for times in results[4])
    two_threads_s = median(times.wall_s for times in with_threads)
    # Two virtual cores may share one core or its memory bandwidth, and then gain next to nothing.
    # So check that a second thread does no harm, and that both work at once.
    serial_share = median(times.wall_s / times.cpu_s for times in with_threads)
    return [
        check("coding at 4 owners, in draws", cpu_s[4] / arithmetic.draw_s(weights), 2.8),
        check("its time with two threads, beside one", two_threads_s / one_thread_s, 1.2),
        check("that time, beside their CPU time", serial_share, 0.8),
        check("coding at 32 owners, beside 4", cpu_s[32] / cpu_s[4], 1.3),
    ]


def report_threads(weights: int, rounds: int) -> list[bool]:
    """Print the CPU time of each way to exchange, and the share that the main thread has."""
    shares = []
    for name, way in threads.WAYS.items():
        times = threads.measure(way, weights, rounds=rounds)
        shares.append(times.main_thread_s / times.all_s)
        print(
            f"{name}: {times.all_s:.2f} CPU s a round, of which {times.main_thread_s:.2f}"
            f" ({shares[-1]:.0%}) outside the worker threads",
            flush=True,
        )
    if weights < THREADED_WEIGHTS:
        return []
    return [check("the largest share outside the worker threads", max(shares), 0.3)]


def report_codecs(weights: int) -> None:
    """Print each codec's cost and error."""
    codecs: dict[str, arithmetic.Codec] = {
        f"gossipd, asked for {bits} bits": partial(arithmetic.our_codec, bits=bits)
        for bits in (2, 8)
    }
    if find_spec("hivemind"):
        codecs["hivemind"] = arithmetic.hiveminds_codec
    else:
        print("hivemind is not installed")
    for name, codec in codecs.items():
        cpu_s, bits, error = arithmetic.time_codec(codec, weights)
        draws = cpu_s / arithmetic.draw_s(weights)
        print(f"{name}: {draws:.2f} draws, {bits:.2f} bits, error {error:.4f}", flush=True)


def report_daemons(sizes: list[int], *, owners: int, mbit: float, exchanges: int) -> list[bool]:
    """Print an exchange of each size."""
    verdicts = []
    cpu_per_weight = []
    memory_mb = []
    for weights in sizes:
        exchange = daemons.measure(weights, owners=owners, mbit=mbit, exchanges=exchanges)
        cpu_s = sum(exchange.cpu_s.values())
        cpu_per_weight.append(cpu_s / weights)
        memory_mb.append(exchange.memory_mb)
        share = exchange.steps_s / (exchange.steps_s + exchange.wait_s)
        by_process = ", ".join(f"{name} {seconds:.2f}" for name, seconds in exchange.cpu_s.items())
        print(
            f"{weights / 1e6:g} million: {share:.0%} in steps; a turn {exchange.steps_s:.1f} s, its"
            f" wait {exchange.wait_s:.2f} s, with {exchange.bits:.1f} bits in"
            f" {exchange.fragments:.2g} fragments; {cpu_s:.2f} CPU s"
            f" ({by_process}), in the median {exchange.median_cpu_s:.2f};"
            f" {exchange.memory_mb:.0f} MB; {exchange.checkpoints} checkpoints",
            flush=True,
        )
        if weights == BOUNDED_WEIGHTS and owners == 2:
            draw_s = arithmetic.draw_s(weights)
            verdicts += [
                check("the median exchange, in draws", exchange.median_cpu_s / draw_s, 5.0),
                check("the mean exchange, in draws", cpu_s / draw_s, 7.0),
            ]
        if weights == sizes[-1] and owners == 2:
            verdicts.append(check("the share of the time outside of steps", 1 - share, 0.1))
    if len(sizes) == 1:
        return verdicts
    growth = cpu_per_weight[-1] / cpu_per_weight[0]
    further_bytes = 1e6 * (memory_mb[-1] - memory_mb[0]) / (sizes[-1] - sizes[0])
    return [
        *verdicts,
        check("CPU for each weight, largest beside smallest", growth, 1.3),
        check("bytes of memory for each further weight", further_bytes, MAX_BYTES),
    ]


def report_life(sizes: list[int], *, device: str, max_bytes: int) -> list[bool]:
    """Print the peak of each phase, for each size."""
    verdicts = []
    peaks_mb = []
    for weights in sizes:
        run = life.measure(weights, device=device)
        print(
            f"{weights / 1e6:g} million: {'one' if run.has_one_model else 'NOT ONE'} final model;"
            f" {run.disk_mb:.0f} MB of stored files at most"
        )
        for phase, parts in run.peaks.items():
            by_part = ", ".join(f"{name} {size_mb:.0f}" for name, size_mb in parts.items())
            print(f"  {phase}: {sum(parts.values()):.0f} MB ({by_part})", flush=True)
        verdicts.append(run.has_one_model)
        peaks_mb.append(max(sum(parts.values()) for parts in run.peaks.values()))
    if len(sizes) > 1:
        further_bytes = 1e6 * (peaks_mb[-1] - peaks_mb[0]) / (sizes[-1] - sizes[0])
        name = f"the host's bytes for each further weight on {device}, at the peak"
        verdicts.append(check(name, further_bytes, max_bytes))
    return verdicts


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.real_size",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=(*PARTS, LIFE, GPU), default=PARTS)
    parser.add_argument("--millions", nargs="+", type=float, default=[10, 25, 100])
    parser.add_argument("--mbit", type=float, default=100.0, help="of each upload")
    parser.add_argument("--owners", type=int, default=2, help="how many daemons train")
    parser.add_argument("--exchanges", type=int, default=6, help="how many are measured")
    given = parser.parse_args(argv)
    if min(*given.millions, given.mbit, given.exchanges) <= 0:
        parser.error("all numbers must be above 0")
    if given.owners < 2:
        parser.error("an exchange needs at least 2 owners")
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)
    load()
    sizes = sorted(round(1e6 * millions) for millions in given.millions)
    verdicts = []
    if "learner" in given.only:
        verdicts += report_learner(median_low(sizes), given.exchanges)
    if "threads" in given.only:
        verdicts += report_threads(sizes[-1], given.exchanges)
    if "codecs" in given.only:
        report_codecs(median_low(sizes))
    if "daemons" in given.only:
        verdicts += report_daemons(
            sizes, owners=given.owners, mbit=given.mbit, exchanges=given.exchanges
        )
    if LIFE in given.only:
        verdicts += report_life(sizes, device="cpu", max_bytes=MAX_BYTES)
    if GPU in given.only:
        verdicts += report_life(sizes, device=DEVICE, max_bytes=MAX_BYTES_BESIDE_GPU)
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
