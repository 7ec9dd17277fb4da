"""The `sitecustomize` of container hosts: root compiles each Python source only once in a site.

Ansible sends its library as a zip file with every task, and Python caches no bytecode for zip files. pip compiles the
same packages on every host.
"""

import _imp
import fcntl
import hashlib
import marshal
import os
import sys
import zipimport
from importlib.machinery import SourceFileLoader

FOLDER = "/srv/bytecode"


def compile_once(path, source, optimize=-1):
    level = sys.flags.optimize if optimize == -1 else optimize
    name = f"{hashlib.sha256(source).hexdigest()}.{sys.implementation.cache_tag}.{level}"
    with open(f"{FOLDER}/{name}", "a+b") as entry:  # noqa: PTH123  # pathlib would slow each start
        fcntl.flock(entry, fcntl.LOCK_EX)  # the hosts run the same task at the same time
        entry.seek(0)
        try:
            code = marshal.loads(entry.read())
        except EOFError:  # the entry is new, or its writer was killed
            code = compile(source, path, "exec", dont_inherit=True, optimize=optimize)
            entry.truncate(0)
            entry.write(marshal.dumps(code))
    _imp._fix_co_filename(code, os.fspath(path))
    return code


def source_to_code(_loader, source, path, *, _optimize=-1):
    return compile_once(path, source, _optimize)


if __name__ == "sitecustomize" and os.access(FOLDER, os.W_OK):
    zipimport._compile_source = compile_once
    SourceFileLoader.source_to_code = source_to_code
