"""A linearizability checker for a single register in which every value is written only once.

Such histories need no search (Gibbons and Korach, "Testing Shared Memories", 1997, theorem 4.7). The zone of a value lies between the
earliest end and the latest start of the operations on that value. In a forward zone the earliest end comes first, so the register must
hold the value throughout the zone. Otherwise the zone is backward. A history is linearizable if no two forward zones overlap and no
backward zone lies inside a forward zone."""

NEVER = float("inf")


def violation(history, initial=None):
    """Returns a description of a linearizability violation, or None.

    `history` holds tuples (kind, value, start, end), where kind is "set" or "get". A "set" with an unknown outcome has the end NEVER."""
    writes, reads = {initial: (-NEVER, -NEVER)}, {}
    for kind, value, start, end in history:
        if kind == "set":
            assert value not in writes, f"{value!r} was written twice"
            writes[value] = (start, end)
        else:
            reads.setdefault(value, []).append((start, end))
    forward, backward = [], []
    for value, (start, end) in writes.items():
        value_reads = reads.pop(value, [])
        if end == NEVER and not value_reads:
            continue  # the write may not have been applied
        if any(read_end < start for _, read_end in value_reads):
            return f"{value!r} was read before it was written"
        earliest_end = min([end, *(read_end for _, read_end in value_reads)])
        latest_start = max([start, *(read_start for read_start, _ in value_reads)])
        if earliest_end < latest_start:
            forward.append((earliest_end, latest_start, value))
        else:
            backward.append((latest_start, earliest_end, value))
    if reads:
        return f"{next(iter(reads))!r} was read but never written"
    forward.sort(key=lambda zone: zone[:2])
    for (_, end, value), (start, _, other) in zip(forward, forward[1:]):
        if start < end:
            return f"{value!r} was read while the register held {other!r}"
    for start, end, value in backward:
        for other_start, other_end, other in forward:
            if other_start < start and end < other_end:
                return f"the write of {value!r} was lost: the register held {other!r} before and after it"
    return None
