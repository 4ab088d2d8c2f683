"""What only a cluster has: failover, watches, access control and limits. See also `test_contract.py`."""

import contextlib
import itertools
import multiprocessing
import random
import signal
import threading

import grpc
import nokv
import pytest


def test_each_operation_takes_the_fewest_calls(cluster, calls):
    def increment(tx):
        tx[b"n"] = b"%d" % (int(tx.get(b"n", b"0")) + 1)

    def batch():
        with cluster.batch() as batch:
            batch[b"x"] = batch[b"y"] = b""

    for operation, expected in [
        (lambda: cluster.get(b"n"), ["Get"]),
        (lambda: cluster.set(b"a", b"", ttl=100), ["Commit"]),
        (batch, ["Commit"]),
        (lambda: cluster.transact(increment), ["Get", "Commit"]),
        (lambda: cluster.transact(lambda tx: tx[b"n"]), ["Get"]),
        (lambda: cluster.pop(b"n"), ["Get", "Commit"]),
        (lambda: list(cluster.scan()), ["Scan"]),
        (cluster.clear, ["Scan", "Commit"]),
    ]:
        calls.clear()
        operation()
        assert [method for method, _ in calls] == expected


class Failure(grpc.RpcError):
    def __init__(self, code):
        self.code, self.details = lambda: code, lambda: "by the test"


def disturb_commits(cluster, *codes):
    """The next commits arrive, but their callers get these codes."""
    codes = iter(codes)

    def disturbed(send):
        def call(*arguments):
            response = send(*arguments)
            if code := next(codes, None):
                raise Failure(code)
            return response

        return call

    for node in cluster._handle.nodes._nodes:
        node.methods["Commit"] = disturbed(node.methods["Commit"])


def test_a_commit_whose_reply_is_lost_takes_effect_once(cluster):
    disturb_commits(cluster, grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
    attempts = []

    def increment(tx):
        attempts.append(tx.get(b"n", b""))
        tx[b"n"] = attempts[-1] + b"+"

    cluster.transact(increment)
    assert (attempts, cluster[b"n"]) == ([b""], b"+")


def test_a_refusal_after_a_lost_reply_is_an_unknown_outcome(cluster):
    disturb_commits(cluster, grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.PERMISSION_DENIED)
    with pytest.raises(nokv.OutcomeUnknownError):
        cluster[b"key"] = b""


def transfer_until(addresses, stop, seed, reports):
    rng = random.Random(seed)
    count = b"count/%d" % seed

    def transfer(tx):
        source, target = (b"%c/account" % letter for letter in rng.sample(b"abcdefghijklm", 2))
        tx[source] = b"%d" % (int(tx[source]) - 1)
        tx[target] = b"%d" % (int(tx[target]) + 1)
        tx[count] = b"%d" % (int(tx.get(count, b"0")) + 1)

    done = 0
    with nokv.connect(addresses, timeout=120) as db:
        while not stop.is_set():
            db.transact(transfer)
            done += 1
    reports.put((count, done))


def test_eight_processes_transfer_while_nodes_are_killed(new_nodes, tmp_path, eventually):
    accounts = [b"%c/account" % letter for letter in b"abcdefghijklm"]
    with new_nodes(tmp_path, 3) as nodes, nokv.connect(nodes.addresses, timeout=120) as db:
        nodes.run("cluster", "split", "g", "--cluster", nodes.addresses[0])
        db.update(dict.fromkeys(accounts, b"100"))
        watch = db.watch(prefix=b"count/")

        # Forked while the parent has a connection, as the workers of a server are.
        context = multiprocessing.get_context("fork")
        stop, reports = context.Event(), context.Queue()
        workers = [
            context.Process(target=transfer_until, args=(nodes.addresses, stop, seed, reports), daemon=True)
            for seed in range(8)
        ]
        for worker in workers:
            worker.start()

        def total():
            with db.snapshot() as snapshot:
                assert sum(int(snapshot[account]) for account in accounts) == 100 * len(accounts)
                return sum(int(count) for _, count in snapshot.scan(prefix=b"count/"))

        def go_on():
            goal = total() + 20
            eventually(lambda: total() > goal)

        for node in [0, 1, 2, 0]:
            go_on()
            nodes.kill(node)
            go_on()
            nodes.start(node)
        stop.set()
        counts = dict(reports.get(timeout=120) for _ in workers)
        assert total() == sum(counts.values())

        # Each count has risen by one at a time, and the watch has seen each step once.
        steps = {key: [] for key in counts}
        for event in itertools.islice(watch, total()):
            steps[event.key].append(int(event.value))
        assert steps == {key: list(range(1, count + 1)) for key, count in counts.items()}


def test_calls_and_watches_leave_a_node_that_hangs(new_nodes, tmp_path):
    with new_nodes(tmp_path, 3) as nodes, nokv.connect(nodes.addresses, timeout=120) as db, db.watch() as watch:
        nodes.processes[nodes.addresses.index(db._handle.nodes.current.address)].send_signal(signal.SIGSTOP)
        db[b"key"] = b"value"
        assert next(watch)[:3] == ("put", b"key", b"value")


def test_a_cluster_that_is_down_is_unavailable(new_nodes, tmp_path):
    with new_nodes(tmp_path, 1) as nodes:
        nokv.connect(nodes.addresses)[b"key"] = b"value"
        db = nokv.connect(nodes.addresses)
        db._handle.nodes.timeout = 0.5
    # The first call may still be sent, so the read comes first.
    for operation in [lambda: db[b"key"], lambda: db.delete(b"key"), lambda: nokv.connect(nodes.addresses)]:
        with pytest.raises(nokv.UnavailableError, match=nodes.addresses[0]):
            operation()


def test_a_watch_continues_a_snapshot_or_a_position(cluster):
    family = cluster.family("a")
    family[b"job/0"] = b"before"
    with cluster.snapshot() as snapshot:
        family[b"job/1"] = bytes(5 << 20)
        family[b"other"] = cluster[b"job/2"] = b""
        with family.watch(prefix=b"job/", after=snapshot) as watch:
            assert next(watch)[:3] == ("put", b"job/1", bytes(5 << 20))
    del family[b"job/0"]
    with family.watch(prefix=b"job/", after=watch.position) as again:
        assert next(again)[:3] == ("delete", b"job/0", None)
        threading.Timer(0.05, again.close).start()
        assert list(again) == []

    with pytest.raises(nokv.InvalidArgumentError):
        cluster.watch(after="no position")
    with pytest.raises(TypeError, match="prefix"):
        cluster.watch(prefix="text")


def test_many_watches_leave_room_for_calls(cluster):
    with contextlib.ExitStack() as stack:
        watches = [stack.enter_context(cluster.watch()) for _ in range(260)]
        cluster[b"key"] = b"value"
        assert {next(watch).key for watch in watches} == {b"key"}


def test_a_signal_handler_may_close_during_a_write_or_a_read(cluster, run):
    run(f"""
        import signal
        for operation in [lambda: db.set(b"key", b"value"), lambda: db.get(b"key"), lambda: list(db.watch())]:
            db = nokv.connect({cluster.addresses!r})
            signal.signal(signal.SIGALRM, lambda *_: db.close())
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            try:
                while True:
                    operation()
            except nokv.ClosedError:
                pass
    """)


def test_a_watch_that_keeps_failing_after_its_confirmation_raises(cluster, monkeypatch):
    nodes = cluster._handle.nodes
    watch = nodes.watch

    def failing(responses):
        yield next(responses)
        raise Failure(grpc.StatusCode.UNAVAILABLE)

    monkeypatch.setattr(nodes, "watch", lambda *arguments: ((call := watch(*arguments))[0], failing(call[1])))
    nodes.timeout = 0.3
    with pytest.raises(nokv.UnavailableError):
        next(cluster.watch())


@pytest.mark.parametrize("operation", ['db.get(b"key")', 'db.set(b"key", b"")', "list(db.scan())"])
def test_a_program_exits_cleanly_while_a_daemon_thread_calls(cluster, run, operation):
    run(f"""
        import threading, time
        db = nokv.connect({cluster.addresses!r})
        def loop():
            while True:
                {operation}
        threading.Thread(target=loop, daemon=True).start()
        time.sleep(0.1)
    """)


def test_a_watch_goes_on_after_ctrl_c(cluster, run):
    run(f"""
        import signal
        db = nokv.connect({cluster.addresses!r})
        watch = db.watch()
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            next(watch)
        except KeyboardInterrupt:
            db[b"key"] = b"value"
        assert next(watch).key == b"key"
    """)


def test_a_forked_child_cannot_use_its_parents_connection(cluster, run):
    run(f"""
        db = nokv.connect({cluster.addresses!r})
        db[b"key"] = b"parent"
        if (child := os.fork()) == 0:
            try:
                db[b"key"] = b"child"
            except nokv.ForkError:
                db.close()
                sys.exit(nokv.connect(db.addresses)[b"key"] != b"parent")
            sys.exit(2)
        assert os.waitpid(child, 0)[1] == 0 and db[b"key"] == b"parent"
    """)


def test_what_a_cluster_cannot_do_has_a_clear_error(cluster):
    for operation in [
        cluster.families,
        cluster.compact,
        lambda: cluster.drop_family("a"),
        lambda: cluster.checkpoint(""),
    ]:
        with pytest.raises(nokv.UnsupportedError, match="a cluster"):
            operation()
    for name in ["", "redis.keys", "a b"]:
        with pytest.raises(nokv.InvalidArgumentError, match="name"):
            cluster.family(name)

    with pytest.raises(nokv.TooLargeError, match="8126400"):
        cluster[b"key"] = bytes(8 << 20)
    for count, size in [(100_001, 0), (5, 7 << 20)]:
        with pytest.raises(nokv.TooLargeError, match="limit"), cluster.batch() as batch:
            for n in range(count):
                batch[b"%d" % n] = bytes(size)
    assert not cluster


def test_the_longest_key_bounds_a_scan_of_a_transaction(cluster):
    key = b"\xff" * 65_534
    with cluster.transaction() as tx:
        tx[key] = b""
        assert next(iter(tx)) == key
    assert list(cluster.scan_keys(prefix=key)) == [key]


def test_tls_and_tokens_come_from_arguments_or_the_environment(new_nodes, tmp_path, monkeypatch):
    certs, tokens = tmp_path / "certs", tmp_path / "tokens"
    new_nodes.run("cluster", "certs", certs)
    (tmp_path / "admin").write_bytes(new_nodes.run("token", "--tokens", tokens, "admin", "admin"))
    shop = new_nodes.run("token", "--tokens", tokens, "shop", "write:shop/*").decode()
    files = {"ca": certs / "ca.pem", "cert": certs / "client.pem", "key": certs / "client.key"}
    variables = {f"NOKV_CLUSTER_{name.upper()}": file for name, file in files.items()}
    flags = ["--cluster-cert", certs / "node.pem", "--cluster-key", certs / "node.key", "--tokens", tokens]

    with monkeypatch.context() as environment:
        for name, file in {**variables, "NOKV_TOKEN_FILE": tmp_path / "admin"}.items():
            environment.setenv(name, str(file))
        nodes = new_nodes(tmp_path, 1, *flags, "--require-client-cert")
        environment.setenv("NOKV_CLUSTER", nodes.addresses[0])
        nokv.connect()[b"secret"] = b""

    with nodes:
        db = nokv.connect(nodes.addresses, token=shop, **files)
        db[b"shop/1"] = b"1"
        assert db.transact(lambda tx: tx.pop(b"shop/1")) == b"1"
        with pytest.raises(nokv.InvalidArgumentError, match="shop"):
            db[b"secret"]
        with pytest.raises(nokv.InvalidArgumentError, match="token"):
            nokv.connect(nodes.addresses, token="wrong", **files)
        with pytest.raises(nokv.InvalidArgumentError, match="only TLS"):
            nokv.connect(nodes.addresses, token=shop)


def test_wrong_arguments_of_connect_are_named(tmp_path, monkeypatch):
    monkeypatch.delenv("NOKV_CLUSTER", raising=False)
    monkeypatch.setattr("socket.getaddrinfo", lambda *_: [(0, 0, 0, "", ("192.0.2.1", 0))])
    (tmp_path / "empty").touch()
    for address, options, message in [
        (None, {}, "NOKV_CLUSTER"),
        ("localhost", {}, "HOST:PORT"),
        ("localhost:1", {"ca": tmp_path / "empty"}, "not a PEM file"),
        ("localhost:1", {"ca": tmp_path / "missing"}, "^ca: .*missing"),
        ("localhost:1", {"token": "two words"}, "one word"),
        ("localhost:1", {"token": "secret"}, "needs TLS"),
        ("localhost:1", {"timeout": 0}, "timeout"),
    ]:
        with pytest.raises(nokv.InvalidArgumentError, match=message):
            nokv.connect(address, **options)


def test_only_connect_needs_grpc(run):
    output = run("""
        assert "grpc" not in sys.modules
        sys.modules["grpc"] = None
        try:
            nokv.connect("localhost:1")
        except ModuleNotFoundError as error:
            print(error)
    """)
    assert "nokv[cluster]" in output


def test_the_fixture_ignores_the_variables_of_a_real_cluster(monkeypatch, request):
    monkeypatch.setenv("NOKV_CLUSTER_CA", "missing.pem")
    assert request.getfixturevalue("nokv_cluster").setdefault(b"key", b"new") == b"new"
