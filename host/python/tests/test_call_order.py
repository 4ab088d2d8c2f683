"""The methods of scans and transactions, called in random order and compared with a dict."""

import random

import nokv
import pytest


def random_key(rng):
    return bytes(rng.choices(b"\x00ab\xff", k=rng.randint(1, 3)))


def random_write(rng, target, model):
    key = random_key(rng)
    if rng.random() < 0.25:
        target.delete(key)
        model.pop(key, None)
    else:
        target[key] = model[key] = b"%d" % rng.getrandbits(32)


def random_scan(rng, source, model):
    """Returns a scan, and an iterator over the rows that it must yield."""
    start, stop, prefix = (random_key(rng) if rng.random() < 0.25 else None for _ in range(3))
    reverse = rng.random() < 0.5
    rows = [
        (key, value)
        for key, value in sorted(model.items(), reverse=reverse)
        if key.startswith(prefix or b"") and key >= (start or b"") and (stop is None or key < stop)
    ]
    if rng.random() < 0.25:
        return source.scan_keys(start, stop, prefix=prefix, reverse=reverse), (key for key, _ in rows)
    return source.scan(start, stop, prefix=prefix, reverse=reverse), iter(rows)


def call_at_random(rng, source, model):
    scans = [random_scan(rng, source, model)]
    for _ in range(100):
        call, (scan, expected) = rng.randrange(12), rng.choice(scans)
        if call < 3:
            random_write(rng, source, model)
        elif call == 3:
            key = random_key(rng)
            assert (source.get(key), key in source) == (model.get(key), key in model)
        elif call == 4:
            scans.append(random_scan(rng, source, model))
        elif call == 5:
            assert list(scan) == list(expected)
        elif call == 6:
            scan.close()
            list(expected)
        else:
            assert next(iter(scan), None) == next(expected, None)


@pytest.mark.parametrize("seed", range(10))
def test_calls_in_random_order_match_a_dict(db, seed):
    rng, model = random.Random(seed), {}
    for _ in range(5):
        call_at_random(rng, db, model)
        tx, written = db.transaction(), dict(model)
        call_at_random(rng, tx, written)
        assert dict(db.scan()) == model
        if rng.random() < 0.7:
            tx.commit()
            model = written
        else:
            tx.rollback()
        with pytest.raises(nokv.ClosedError):
            random_write(rng, tx, {})
        assert dict(db.scan()) == model
