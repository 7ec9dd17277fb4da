"""Replaces an object wherever fleet's modules hold it, so that a new duty of a daemon needs no change here."""

import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from types import FunctionType

PACKAGES = ("fleet", "daemons")


@contextmanager
def replaced_everywhere(pairs: Iterable[tuple[object, object]]) -> Iterator[None]:
    """This covers the names of modules, the methods of their classes, and the defaults of parameters."""
    stand_ins = {id(original): stand_in for original, stand_in in list(pairs)}

    def replace(owner: object, name: str, value: object) -> None:
        undo.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, value)

    with ExitStack() as undo:
        for owner in _modules_and_classes():
            for name, value in list(vars(owner).items()):
                if id(value) in stand_ins:
                    replace(owner, name, stand_ins[id(value)])
                elif isinstance(value, FunctionType) and value.__module__.partition(".")[0] in PACKAGES:
                    defaults = value.__defaults__ or ()
                    if any(id(default) in stand_ins for default in defaults):
                        replace(value, "__defaults__", tuple(stand_ins.get(id(one), one) for one in defaults))
                    by_keyword = value.__kwdefaults__ or {}
                    if any(id(default) in stand_ins for default in by_keyword.values()):
                        changed = {key: stand_ins.get(id(one), one) for key, one in by_keyword.items()}
                        replace(value, "__kwdefaults__", changed)
        yield


def _modules_and_classes() -> Iterator[object]:
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in PACKAGES:
            yield module
            yield from [
                value for value in vars(module).values() if isinstance(value, type) and value.__module__ == name
            ]
