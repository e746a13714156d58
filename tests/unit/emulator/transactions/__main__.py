"""Run seeds: `PYTHONPATH=tests/unit/emulator python -m transactions 0..99 [--log]`."""

import argparse
import gc
import sys
import time

from transactions.world import BankWorld


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m transactions")
    parser.add_argument("seeds", help="7, or 0..99")
    parser.add_argument("--log", action="store_true", help="print the event log")
    parser.add_argument("--keep-going", action="store_true", help="continue after a seed fails")
    given = parser.parse_args()
    first, _, last = given.seeds.partition("..")
    gc.disable()
    counts: dict[str, int] = {}
    began = time.process_time()
    failures = 0
    for seed in range(int(first), int(last or first) + 1):
        bank = BankWorld(seed)
        try:
            bank.run()
        except Exception as failure:
            failures += 1
            if not given.keep_going:
                raise
            print(f"seed {seed}: {type(failure).__name__}: {str(failure)[:300]}", flush=True)
        finally:
            if given.log:
                print("\n".join(f"{at / 1e6:.6f} {text}" for at, text in bank.world.log_lines))
        for what, count in bank.counts.items():
            counts[what] = counts.get(what, 0) + count
        del bank
        gc.collect()
    took = time.process_time() - began
    print(f"{took:.1f} s of CPU, {failures} seeds failed", counts)
    return 1 if failures else 0


sys.exit(main())
