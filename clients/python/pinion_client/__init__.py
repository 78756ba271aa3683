"""A local cache for Pinion, over redis-py.

No read returns a value that was replaced more than `max_staleness` seconds before the read began.
"""

from ._cache import AsyncNearCache, NearCache
from ._core import Loaded
from ._decorator import Serializer
from ._link import UnsupportedServerError

__all__ = ["AsyncNearCache", "Loaded", "NearCache", "Serializer", "UnsupportedServerError"]
