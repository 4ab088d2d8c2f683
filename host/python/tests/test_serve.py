"""`nokv.serve` and its fixture, with redis-py as the client."""

import contextlib
import os
import signal
import socket
import stat
from pathlib import Path

import nokv
import pytest
import redis


def ask(server, *command):
    with redis.Redis.from_url(server.url) as client:
        return client.execute_command(*command)


def parent_of(pid):
    """None if the process has ended, also if nobody has reaped it."""
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if state == "Z" else int(parent)


def is_free(path):
    try:
        nokv.Db(path).close()
    except nokv.LockedError:
        return False
    return True


@pytest.mark.parametrize("run_number", range(2))
def test_the_fixture_gives_each_test_an_empty_server(nokv_server, run_number):
    assert ask(nokv_server, "INCR", "runs") == 1


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_goes_on_behind_a_collection(path, reverse):
    expected = [None if n % 10 < 2 or n == 99 else (b"%02d" % n, b"v") for n in range(100)]
    with nokv.serve(path) as server, redis.Redis.from_url(server.url) as client:
        for n, row in enumerate(expected):
            client.execute_command("SET" if row else "SADD", b"%02d" % n, "v")

    def row_of(scan):
        with contextlib.suppress(nokv.InvalidArgumentError):
            return next(scan)
        return None

    with nokv.Db(path) as db, db.scan(reverse=reverse) as scan:
        assert [row_of(scan) for _ in expected] == expected[:: -1 if reverse else 1]
        assert list(scan) == []


@pytest.mark.parametrize("name", ["a b%20?#é", "long" * 50])
def test_the_last_close_stops_the_server_and_the_data_stays(tmp_path, name):
    path = tmp_path / name
    with nokv.serve(path) as first:
        second = nokv.serve(path)
        assert second.pid == first.pid
    ask(second, "SET", "key", "v")
    assert not is_free(path)
    second.close()
    second.close()
    assert is_free(path) and not (path / ".serve" / "redis.sock").exists()
    with pytest.raises(nokv.ClosedError):
        ask(second, "PING")
    with nokv.serve(path) as third:
        assert ask(third, "GET", "key") == b"v"


def test_only_the_owner_can_connect(path):
    path.mkdir(mode=0o755)
    with nokv.serve(path) as server:
        assert stat.S_IMODE(os.stat(server.socket).st_mode) == 0o600
        assert stat.S_IMODE((path / ".serve").stat().st_mode) == 0o700
        descriptors = set()
        for file in Path(f"/proc/{server.pid}/fd").iterdir():
            # The server may close a descriptor meanwhile.
            with contextlib.suppress(FileNotFoundError):
                descriptors.add(os.readlink(file))
        for table in Path("/proc/net").glob("tcp*"):
            assert not descriptors & {f"socket:[{row.split()[9]}]" for row in table.read_text().splitlines()}
    (path / ".serve").chmod(0o755)
    with pytest.raises(nokv.ServerError, match="only the current user"):
        nokv.serve(path)


def test_racing_processes_share_one_server(python, path):
    program = """
        import redis
        print("ready")
        sys.stdin.readline()
        with nokv.serve(path) as server:
            print(server.pid)
            sys.stdin.readline()
        # Now starts race with stops.
        for _ in range(5):
            with nokv.serve(path) as server, redis.Redis.from_url(server.url, retry=None) as client:
                client.incr("count")
    """
    processes = [python(program) for _ in range(4)]
    assert {process.stdout.readline() for process in processes} == {"ready\n"}
    for process in processes:
        print(file=process.stdin, flush=True)
    assert len({int(process.stdout.readline()) for process in processes}) == 1
    for process in processes:
        print(file=process.stdin, flush=True)
    for process in processes:
        assert process.communicate(timeout=120) == ("", "")
    assert is_free(path)
    with nokv.serve(path) as server:
        assert ask(server, "GET", "count") == b"20"


def test_the_server_outlives_its_starter_and_stops_when_the_last_user_is_killed(python, path, eventually):
    program = "print(nokv.serve(path).pid)\nsys.stdin.read()"
    starter = python(program)
    pid = int(starter.stdout.readline())
    watchdog = parent_of(pid)
    with nokv.serve(path) as server:
        starter.kill()
        starter.wait()
        last = python(program)
        assert int(last.stdout.readline()) == pid
        assert ask(server, "PING")
    assert parent_of(pid) == watchdog
    last.kill()
    eventually(lambda: parent_of(pid) is None and parent_of(watchdog) is None)
    assert is_free(path)


def test_a_configuration_file_cannot_detach_the_server_from_its_watchdog(python, path):
    (path.parent / "redis.conf").write_text("daemonize yes\n")
    user = python("print(nokv.serve(path, config='redis.conf').pid)\nsys.stdin.read()")
    pid = int(user.stdout.readline())
    with nokv.serve(path):
        user.kill()
        user.wait()
        assert b"_watchdog.py" in Path(f"/proc/{parent_of(pid)}/cmdline").read_bytes()


def test_a_killed_server_is_replaced_by_the_next_call(path, eventually):
    with nokv.serve(path) as first:
        ask(first, "SET", "key", "v")
        os.kill(first.pid, signal.SIGKILL)
        eventually(lambda: parent_of(first.pid) is None)
        with nokv.serve(path) as second:
            assert second.pid != first.pid
        assert ask(first, "GET", "key") == b"v"
    assert is_free(path)


def test_close_stops_the_server_after_its_watchdog_was_killed(path, eventually):
    with nokv.serve(path) as server:
        watchdog = parent_of(server.pid)
        assert b"_watchdog.py" in Path(f"/proc/{watchdog}/cmdline").read_bytes()
        os.kill(watchdog, signal.SIGKILL)
        eventually(lambda: parent_of(watchdog) is None)
        assert ask(server, "PING")
    assert is_free(path)


def test_a_forked_child_has_its_own_copy_of_the_handle(run, path):
    run("""
        import redis
        server = nokv.serve(path)
        if os.fork() == 0:
            server.close()
            sys.exit()
        assert os.wait()[1] == 0 and redis.Redis.from_url(server.url).ping()
        closed, notify = os.pipe()
        if os.fork() == 0:
            os.read(closed, 1)
            with server:
                assert redis.Redis.from_url(server.url).ping()
            sys.exit()
        server.close()
        os.write(notify, b".")
        assert os.wait()[1] == 0
    """)
    assert is_free(path)


def test_settings_apply_and_must_agree(path, monkeypatch):
    monkeypatch.setenv("NOKV_CLUSTER", "not an address")
    settings = {"requirepass": "two words", "maxmemory_policy": "allkeys-lru", "lazyfree_lazy_expire": True}
    with nokv.serve(path, **settings), nokv.serve(path, **settings), nokv.serve(path) as server:
        with redis.Redis.from_url(server.url, password="two words") as client:
            assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lru"}
        with pytest.raises(nokv.ServerError, match="other settings"):
            nokv.serve(path, maxclients=5)
    assert is_free(path)


def test_serve_accepts_a_tcp_port_and_a_configuration_file(path, tmp_path):
    (tmp_path / "redis.conf").write_text("requirepass secret\n")
    # Bound but not listening: that reserves the port, and lets the server bind it too.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        with nokv.serve(path, port=port, config=str(tmp_path / "redis.conf")):
            assert redis.Redis("127.0.0.1", port, password="secret").ping()


def test_a_failed_start_raises_the_servers_message(path):
    with pytest.raises(nokv.ServerError, match="no-such-setting"):
        nokv.serve(path, no_such_setting=1)
    with pytest.raises(nokv.ServerError, match="daemonize"):
        nokv.serve(path, daemonize=True)
    with nokv.Db(path), pytest.raises(nokv.ServerError, match=f"process {os.getpid()}"):
        nokv.serve(path)
    with nokv.serve(path) as server:
        assert ask(server, "PING")


def test_a_server_that_does_not_answer_times_out(path):
    with nokv.serve(path) as server:
        os.kill(server.pid, signal.SIGSTOP)
        try:
            with pytest.raises(nokv.ServerError, match="does not answer"):
                nokv.serve(path, timeout=0.2)
        finally:
            os.kill(server.pid, signal.SIGCONT)


@pytest.mark.parametrize("call", [nokv.Db, nokv.serve])
def test_an_empty_path_is_refused(call, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(nokv.InvalidArgumentError, match=r"path.*empty"):
        call("")
    assert not list(tmp_path.iterdir())
