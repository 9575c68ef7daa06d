"""Prints one line for each thing that a program can rely on in the package on PYTHONPATH. A compatible change only adds lines."""

import dataclasses
import inspect
import re
import typing
from collections.abc import Callable, Iterator

import countersign


def describe_function(path: str, function: Callable[..., object]) -> Iterator[str]:
    yield f"{path} is {'async' if inspect.iscoroutinefunction(function) else 'sync'}"
    required = []
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{path} takes {parameter.kind.description} arguments"
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path} takes {parameter.name} at position {position}"
        if parameter.kind != parameter.POSITIONAL_ONLY:
            yield f"{path} takes {parameter.name} by name"
        if parameter.default is parameter.empty:
            required.append(parameter.name)
    yield f"{path} requires {required}"


def describe_class(path: str, cls: type) -> Iterator[str]:
    names: set[str] = set()
    for base in cls.__mro__:
        if not base.__name__.startswith("_"):
            yield f"{path} is a {base.__name__}"
        if base.__module__.startswith("countersign"):
            names.update(vars(base), inspect.get_annotations(base))
            if not dataclasses.is_dataclass(base):
                names.update(re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(base)))
    if typing.is_typeddict(cls):
        yield f"{path} requires {sorted(vars(cls)['__required_keys__'])}"
    for name in names:
        member = getattr(cls, name, None)
        is_special_method = name.startswith("__") and inspect.isfunction(member)
        if is_special_method or not name.startswith("_"):
            yield from describe(f"{path}.{name}", member)


def describe(path: str, value: object) -> Iterator[str]:
    yield f"{path} exists"
    if inspect.isclass(value):
        yield from describe_class(path, value)
    elif inspect.isfunction(value):
        yield from describe_function(path, value)


if __name__ == "__main__":
    for export in countersign.__all__:
        print(*describe(export, getattr(countersign, export)), sep="\n")
