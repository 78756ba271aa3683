"""The keys, tags and serializers of `@cached`."""

import hashlib
import inspect
import sys
import uuid
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Protocol

from ._core import tag_list

Tags = Iterable[str] | Callable[..., Iterable[str]]

# The server's limit.
KEY_BYTES_MAX = 16 << 10
# Types whose repr differs whenever their values do, and is the same in every process.
KEY_TYPES = (type(None), bool, int, float, str, bytes, uuid.UUID)


class Serializer(Protocol):
    """Converts results to bytes and back, like the modules `json` and `pickle`."""

    def dumps(self, value: Any, /) -> str | bytes: ...

    def loads(self, data: bytes, /) -> Any: ...


def identifier(
    function: Callable[..., object], key: Callable[..., str] | None, tags: Tags
) -> Callable[..., tuple[bytes, list[str]]]:
    """Returns a function that takes the arguments of a call, and gives its key and tags."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function.__qualname__} is a generator, which cannot be cached")
    if key is None and ("<" in function.__qualname__ or inspect.ismethod(inspect.unwrap(function))):
        raise TypeError(f"{function.__qualname__} is nested or bound, so its name does not identify it; give key=")
    fixed_tags = [] if callable(tags) else tag_list(tags)
    signature, name = inspect.signature(function), f"{_module_name(function)}.{function.__qualname__}"

    def identify(*args: object, **kwargs: object) -> tuple[bytes, list[str]]:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        if key is None:
            named = [f"{keyword!r}={_describe(value)}" for keyword, value in sorted(bound.kwargs.items())]
            arguments = ",".join([*map(_describe, bound.args), *named])
        else:
            arguments = key(*bound.args, **bound.kwargs)
        full_key = f"{name}({arguments})".encode()
        if len(full_key) > KEY_BYTES_MAX:
            # It has the prefix of the function's other keys, but only those end with a parenthesis.
            full_key = f"{name}(...)#{hashlib.sha256(full_key).hexdigest()}".encode()
        return full_key, tag_list(tags(*bound.args, **bound.kwargs)) if callable(tags) else fixed_tags

    return identify


def _module_name(function: Callable[..., object]) -> str:
    """All scripts have the same module name, so a script goes by that of its file."""
    if function.__module__ not in ("__main__", "__mp_main__"):
        return function.__module__
    module = sys.modules[function.__module__]
    spec, path = module.__spec__, getattr(module, "__file__", "__main__")
    return spec.name if spec else Path(path).stem


def _describe(value: object) -> str:
    if type(value) in KEY_TYPES:
        return repr(value)
    if isinstance(value, tuple | list) and type(value) in (tuple, list):
        parts = ",".join(map(_describe, value))
        return f"[{parts}]" if type(value) is list else f"({parts})"
    raise TypeError(f"an argument of type {type(value).__name__} cannot be part of a key; give key=")
