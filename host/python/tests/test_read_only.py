"""A read-only database in worker pools and beside a writer."""

import multiprocessing
import pickle
import shutil

import nokv
import pytest


def generation(number):
    """Half of the values go to the value log."""
    return {b"%03d" % n: b"%08d" % number * (1000 if n % 2 else 10) for n in range(60)}


def store(path, number):
    with nokv.Db(path) as db:
        db.update(generation(number))
        db.compact()


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_pool_reads_after_a_chdir_and_a_rename(path, method, monkeypatch):
    store(path, 0)
    monkeypatch.chdir(path.parent)
    with nokv.Db("db", read_only=True) as db:
        monkeypatch.chdir(path.rename("renamed"))
        with multiprocessing.get_context(method).Pool(1) as pool:
            assert pool.apply_async(dict, [db]).get(120) == generation(0)
    with pytest.raises(nokv.ClosedError):
        pickle.dumps(db)


def test_a_child_forked_beside_reading_threads_sees_its_parents_data(run, path):
    store(path, 0)
    run("""
        import signal, threading
        db = nokv.Db(path, read_only=True, open_files_max=1)
        expected, snapshot, scan = dict(db), db.snapshot(), db.scan()
        with nokv.Db(path) as writer:
            writer.clear()
            writer.compact()
        def read():
            while True:
                dict(snapshot)
        for _ in range(3):
            threading.Thread(target=read, daemon=True).start()
        for _ in range(30):
            if os.fork() == 0:
                signal.alarm(60)
                assert dict(db) == dict(snapshot) == dict(scan) == expected
                db.close()
                os._exit(0)
            assert os.wait()[1] == 0
    """)


def test_reads_outlast_the_deletion_of_every_file(path):
    store(path, 0)
    with nokv.Db(path, read_only=True, open_files_max=1) as db, nokv.Db(path, read_only=True) as unread:
        snapshot, scan = db.snapshot(), db.scan()
        store(path, 1)
        shutil.rmtree(path)
        store(path, 2)
        assert dict(unread) == dict(scan) == dict(snapshot) == generation(0)
        with pytest.raises(nokv.NotFoundError):
            pickle.dumps(db)


@pytest.mark.parametrize("step", ["pass", "db.compact()", "db.close(); db = start()"])
def test_an_open_beside_a_writer_sees_whole_batches_and_all_acknowledged_ones(python, path, step):
    writer = python(f"""
        import itertools
        def start():
            sizes = dict.fromkeys(["wal_segment_bytes", "value_log_segment_bytes"], "1MiB")
            return nokv.Db(path, value_log_gc_interval="10ms", **sizes)
        db = start()
        for number in itertools.count():
            with db.batch(sync=True) as batch:
                for n in range(60):
                    batch[b"%03d" % n] = b"%08d" % number * (1000 if n % 2 else 10)
            os.symlink(str(number), "next")
            os.replace("next", "acknowledged")
            print()
            {step}
            if number % 50 == 0:
                db.compact()
    """)
    for _ in range(40):
        assert writer.stdout.readline(), writer.stderr.read()
        acknowledged = int((path.parent / "acknowledged").readlink().name)
        with nokv.Db(path, read_only=True) as db:
            number = int(db[b"000"][:8])
            assert number >= acknowledged and db == generation(number)


@pytest.mark.parametrize("pattern", ["*.sst", "*.vlog", "*.wal", "MANIFEST-*", "CURRENT"])
@pytest.mark.parametrize("damage", [lambda file: file.unlink(), lambda file: file.write_bytes(b"x")])
def test_damage_is_reported(path, pattern, damage):
    store(path, 0)
    for file in path.rglob(pattern):
        damage(file)
    with pytest.raises((nokv.CorruptError, nokv.NotFoundError) if pattern == "MANIFEST-*" else nokv.CorruptError):
        nokv.Db(path, read_only=True)


def test_files_beyond_the_descriptor_limit_are_opened_on_demand(run, path):
    store(path, 0)
    program = """
        import resource, shutil
        resource.setrlimit(resource.RLIMIT_NOFILE, (300, 300))
        readers = [nokv.Db(path, read_only=True) for _ in range(60)]
        assert dict(readers[0]) == dict(readers[-2])
        shutil.rmtree(path)
        try:
            dict(readers[-1])
        except nokv.StorageError as error:
            print(error)
    """
    assert "too many" in run(program).lower()
