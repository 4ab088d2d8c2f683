"""The server of `serve` after a crash, and after its directory was renamed or deleted."""

import os
import shutil
import signal
from pathlib import Path

import nokv
import pytest
import redis
from test_serve import ask, is_free, parent_of

PASSWORD = 'secret "é\\\n'


def pid_of(server, password=None):
    try:
        with redis.Redis.from_url(server.url, password=password, retry=None) as client:
            return client.info("server")["process_id"]
    except redis.ConnectionError:
        return None


def test_a_killed_server_comes_back_with_its_settings(path, eventually, monkeypatch):
    monkeypatch.chdir(path.parent)
    config = Path("redis.conf")
    config.write_text("maxclients 77\n")
    with nokv.serve("db", requirepass=PASSWORD, user="bob on >secret +ping", config=config) as server:
        config.unlink()
        monkeypatch.chdir(path)
        for pid in [server.pid, parent_of(server.pid)]:
            assert b"secret " not in Path(f"/proc/{pid}/cmdline").read_bytes()
        assert {file.stat().st_mode & 0o777 for file in path.glob(".serve/launch*")} == {0o600}
        os.kill(server.pid, signal.SIGKILL)
        eventually(lambda: pid_of(server, PASSWORD) not in (None, server.pid))
        assert redis.Redis.from_url(server.url, password=PASSWORD).config_get("maxclients") == {"maxclients": "77"}
        assert redis.Redis.from_url(server.url, username="bob", password="secret").ping()
        assert pid_of(server) is None
    assert not list(path.glob(".serve/launch*"))


def test_changes_by_config_set_outlast_a_crash_but_not_the_last_handle(path, eventually):
    with nokv.serve(path, requirepass="old", maxclients=77, save="900 1") as server:
        with redis.Redis.from_url(server.url, password="old") as client:
            client.config_set("save", "60 2")
            client.config_set("requirepass", PASSWORD)
        assert {file.stat().st_mode & 0o777 for file in path.glob(".serve/launch*")} == {0o600}
        os.kill(server.pid, signal.SIGKILL)
        eventually(lambda: pid_of(server, PASSWORD) not in (None, server.pid))
        assert pid_of(server, "old") is None
        with redis.Redis.from_url(server.url, password=PASSWORD) as client:
            assert client.config_get("maxclients", "save") == {"maxclients": "77", "save": "60 2"}
    with nokv.serve(path) as fresh:
        assert ask(fresh, "PING")


def test_settings_outlast_the_watchdog_but_not_the_last_handle(path, eventually):
    with nokv.serve(path, requirepass=PASSWORD) as first:
        for pid in [parent_of(first.pid), first.pid]:
            os.kill(pid, signal.SIGKILL)
        eventually(lambda: parent_of(first.pid) is None)
        with pytest.raises(nokv.ServerError, match="other settings: requirepass"):
            nokv.serve(path, requirepass="other")
        with nokv.serve(path) as second:
            assert (pid_of(second), pid_of(second, PASSWORD)) == (None, second.pid)
    with nokv.serve(path) as third:
        assert ask(third, "PING")


def test_the_watchdog_gives_up_on_a_server_that_cannot_start(path, eventually):
    with nokv.serve(path) as server:
        watchdog = parent_of(server.pid)
        (path / "CURRENT").write_text("damaged")
        os.kill(server.pid, signal.SIGKILL)
        eventually(lambda: parent_of(watchdog) is None)
        with pytest.raises(nokv.ServerError, match="CURRENT"):
            nokv.serve(path)


def test_the_server_restarts_in_its_renamed_directory(path, eventually):
    with nokv.serve(path) as server:
        ask(server, "SET", "key", "v")
        renamed = path.rename(path.with_name("renamed"))
        os.kill(server.pid, signal.SIGKILL)
        eventually(lambda: pid_of(server) not in (None, server.pid))
        assert ask(server, "GET", "key") == b"v"
    assert is_free(renamed) and not path.exists()


def test_the_handle_of_a_deleted_directory_leaves_a_new_server_alone(path):
    with nokv.serve(path) as old:
        shutil.rmtree(path)
        with nokv.serve(path) as new:
            assert pid_of(old) is None
            old.close()
            assert (parent_of(old.pid), pid_of(new)) == (None, new.pid)


def test_the_address_of_a_deleted_directory_names_no_other_directory(path):
    with nokv.serve(path) as old, nokv.serve(f"{path} (deleted)"):
        shutil.rmtree(path)
        assert "deleted" not in old.url
        assert pid_of(old) is None


@pytest.mark.parametrize("change", ["deleted", "moved", "replaced", "deleted without a watchdog"])
def test_serve_restarts_a_server_that_lost_its_files(path, change):
    with nokv.serve(path) as old:
        ask(old, "SET", "key", "old")
        if change == "deleted without a watchdog":
            os.kill(parent_of(old.pid), signal.SIGKILL)
        trash = path.with_name("trash")
        trash.mkdir()
        for file in list(path.glob("[!.]*")):
            file.rename(trash / file.name)
        if change != "moved":
            shutil.rmtree(trash)
        if change == "replaced":
            nokv.Db(path).close()
        with nokv.serve(path) as new, nokv.serve(path) as joined:
            assert old.pid != new.pid == joined.pid
            assert ask(new, "GET", "key") is None
            ask(new, "SET", "key", "new")
            assert ask(old, "GET", "key") == b"new"
    assert is_free(path)
