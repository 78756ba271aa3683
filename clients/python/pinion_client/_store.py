"""The local values. Reading takes no lock.

Invariant: an entry is marked invalid when it leaves the store, so a reader that still holds it cannot miss its
invalidation.
"""

import math
import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

# An estimate of an entry's memory besides its key and value.
OVERHEAD_BYTES = 300

now: Callable[[], float] = time.monotonic
if sys.platform == "linux":
    # It keeps running while the host is suspended.
    now = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    now = partial(time.clock_gettime, time.CLOCK_MONOTONIC)


@dataclass(slots=True)
class Proof:
    """The state that a connection shares with the values that it has read."""

    # When its last answered PINION SYNC was sent.
    synced_at: float = -math.inf
    # Counts the invalidations of all keys.
    generation: int = 0


@dataclass(slots=True)
class Entry:
    """A value, or the absence of one."""

    value: bytes | None
    expires_at: float
    proof: Proof
    generation: int
    # How stale it may be, in seconds.
    bound: float
    was_read: bool = False

    def is_valid(self, at: float) -> bool:
        return at < self.expires_at and self.generation == self.proof.generation


class Store:
    """Evicts the oldest entry that was not read since it was last considered."""

    def __init__(self, max_bytes: int) -> None:
        self.entries: OrderedDict[bytes, Entry] = OrderedDict()
        self.used_bytes = 0
        self._max_bytes = max_bytes
        self._lock = threading.Lock()

    def put(self, key: bytes, entry: Entry) -> None:
        size = _size(key, entry)
        with self._lock:
            self._remove(key)
            if size > self._max_bytes:
                return
            chances = len(self.entries)
            while self.used_bytes + size > self._max_bytes:
                oldest_key, oldest = next(iter(self.entries.items()))
                if oldest.was_read and chances > 0:
                    oldest.was_read, chances = False, chances - 1
                    self.entries.move_to_end(oldest_key)
                else:
                    self._remove(oldest_key)
            self.entries[key] = entry
            self.used_bytes += size

    def remove(self, key: bytes) -> None:
        with self._lock:
            self._remove(key)

    def clear(self) -> None:
        with self._lock:
            while self.entries:
                self._remove(next(iter(self.entries)))

    def _remove(self, key: bytes) -> None:
        entry = self.entries.get(key)
        if entry is not None:
            entry.expires_at = -math.inf
            # A call between the next two changes would let a signal handler's exception separate them.
            size = _size(key, entry)
            del self.entries[key]
            self.used_bytes -= size


def _size(key: bytes, entry: Entry) -> int:
    return OVERHEAD_BYTES + len(key) + len(entry.value or b"")
