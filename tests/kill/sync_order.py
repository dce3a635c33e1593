"""Checks in a trace that each step is durable before a step that depends on it.

A kill loses no write, but a power failure may lose any change that was not synced. The content of a file is durable
after a sync of that file, and a name after a sync of its directory. A *record* is a file from which the next start
learns how far a procedure has come. The rules are:

1. Whatever is renamed is durable before, with all that it contains.
2. Before a thread changes a record, its earlier changes are durable.
3. A changed record is durable before that thread changes anything else.
4. When a command has succeeded, all its changes are durable. When a member serves, the directories of its records are.
"""

import re
from dataclasses import dataclass
from pathlib import PurePath

from operations import Operation

RECORD = re.compile(r"identity(\.moving|\.leaving)?|journal|proposal|choice|unswapping|discarding")
# An earlier step has taken these directories out of use, so their content may go in any order.
WASTE = re.compile(r"\.recovering-.*|\.kvorum-fence")
# Nothing depends on locks and on files without a name.
DISPENSABLE = re.compile(r"lock|.* \(deleted\)")


@dataclass
class Unsynced:
    operation: Operation
    # The file or directory whose sync makes the operation durable.
    needs: PurePath


def changes_record(operation: Operation) -> bool:
    if operation.source:
        return any(RECORD.fullmatch(path.name) for path in (operation.path, operation.source))
    is_in_waste = any(WASTE.fullmatch(directory.name) for directory in operation.path.parents)
    return operation.kind == "remove" and bool(RECORD.fullmatch(operation.path.name)) and not is_in_waste


def depends_on(step: Operation, earlier: Unsynced) -> bool:
    if step.source and earlier.needs.is_relative_to(step.source):
        return True
    # A record cannot outlast the directory that it is in.
    if earlier.operation.kind == "create" and earlier.operation.path in step.path.parents:
        return False
    return step.thread == earlier.operation.thread and (changes_record(step) or changes_record(earlier.operation))


def supersedes(step: Operation, earlier: Unsynced) -> bool:
    """Whether it no longer matters after `step` if the earlier operation is lost."""
    if step.kind == "remove":
        return earlier.operation.path.is_relative_to(step.path) and not earlier.operation.source
    return earlier.operation.kind == "create" and earlier.operation.path == step.source


def missing_syncs(operations: list[Operation], has_ended: bool) -> list[str]:
    """Describes each violation. `has_ended` says that the trace is that of a command which has succeeded."""
    found: list[str] = []
    pending: list[Unsynced] = []
    for step in operations:
        if step.kind == "sync":
            pending = [earlier for earlier in pending if earlier.needs != step.path]
        elif not DISPENSABLE.fullmatch(step.path.name):
            pending = [earlier for earlier in pending if not supersedes(step, earlier)]
            late = [earlier for earlier in pending if depends_on(step, earlier)]
            found += [f"`{earlier.operation}` is not synced before `{step}`" for earlier in late]
            pending = [earlier for earlier in pending if earlier not in late]

            # Other files are removed only to free their space.
            if step.kind != "remove" or changes_record(step):
                pending.append(Unsynced(step, step.path if step.kind in ("write", "truncate") else step.path.parent))

    if not has_ended:
        homes = {directory for step in operations if changes_record(step) for directory in step.path.parents}
        pending = [earlier for earlier in pending if earlier.operation.path in homes]
    return found + [f"`{earlier.operation}` is never synced" for earlier in pending]


def notices_planted_fault(operations: list[Operation]) -> bool:
    """Whether the rules notice it if the syncs that directly follow the changes of records are left out."""
    planted: list[Operation] = []
    last_change: dict[int, Operation] = {}
    for step in operations:
        if step.kind != "sync":
            last_change[step.thread] = step
        elif step.thread in last_change and changes_record(last_change[step.thread]):
            continue
        planted.append(step)
    return bool(set(missing_syncs(planted, has_ended=True)) - set(missing_syncs(operations, has_ended=True)))
