#!/usr/bin/env python3
"""The rules of a move into a cluster, one test for each.

The crash table is in host/redis/server/src/server/gateway/inbound/mod.rs.

NOKV_TEST_SERVERS=DIR NOKV=target/debug/nokv [NOKV_OLDER=an earlier release] tests/redis/move/test_cluster.py
"""

import os
import signal
import socket
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import dataset
from move import MASTER_OPTIONS, call, catch_up, expect_error, follower, must, replication, restart
from resp import Client, Status, encode
from servers import Servers, free_port, real_program, wait_for

MASTER = "redis-7.4"


@unittest.skipUnless(real_program(MASTER), f"$NOKV_TEST_SERVERS lacks {MASTER}")
class MoveIntoCluster(unittest.TestCase):
    def setUp(self):
        self.servers = Servers(os.environ["NOKV"])
        self.addCleanup(self.servers.close)
        self.master = self.servers.real(MASTER, *MASTER_OPTIONS, "--enable-debug-command", "yes")
        self.cluster = self.servers.cluster(1)
        self.a, self.b = (self.servers.gateway(self.cluster) for _ in range(2))

    def follow(self):
        must(self.a, "REPLICAOF", "127.0.0.1", self.master.port)
        catch_up(self.master, self.a)

    def dump(self):
        must(self.master, "SAVE")
        return self.master.folder / "dump.rdb"

    def start_import(self, file):
        command = [self.servers.nokv, "import", "--cluster", self.cluster, "--format", "rdb", file]
        child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        self.enterContext(child)
        self.addCleanup(child.kill)
        return child

    def import_error(self, file):
        child = self.start_import(file)
        error = child.communicate()[1]
        return error if child.returncode else None

    def stats(self, name):
        with Client(self.master.port) as client:
            return int(client.info("stats")[name])

    def test_all_gateways_refuse_writes_and_expire_nothing_until_the_cutover(self):
        must(self.master, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        must(self.b, "CONFIG", "SET", "replica-read-only", "no", "notify-keyspace-events", "Ex")
        with Client(self.b.port) as blocked, Client(self.b.port) as listener:
            blocked.send([["BLPOP", "q", 0]])
            listener.pipeline([["SUBSCRIBE", "news"], ["SUBSCRIBE", "__keyevent@0__:expired"]])
            wait_for(lambda: b"blocked_clients:1" in must(self.b, "INFO", "clients"), "a blocked client")
            self.follow()
            # The change also makes a gateway retry its blocked commands, and either may come first.
            self.assertIn(blocked.read().code, [b"UNBLOCKED", b"READONLY"])
            with Client(self.b.port) as client:
                replies = client.pipeline([["GET", "a"], ["SET", "z", 1], ["EVAL", "redis.call('set', 'z', 1)", 0]])
            self.assertIsNone(replies[0])
            for reply in replies[1:]:
                expect_error(reply, b"READONLY")
            self.assertIn(b"follows a master", self.import_error(self.dump()))

            must(self.master, "SET", "brief", 1, "PX", 200)
            catch_up(self.master, self.a)
            wait_for(lambda: must(self.b, "GET", "brief") is None, "the key to be hidden")
            must(self.b, "WATCH", "brief")
            must(self.master, "PUBLISH", "news", "before any expiry")
            self.assertEqual(listener.read(), [b"message", b"news", b"before any expiry"])
            catch_up(self.master, self.b)
            must(self.a, "REPLICAOF", "NO", "ONE")
            must(self.b, "SET", "z", 1)
            self.assertEqual(listener.read(), [b"message", b"__keyevent@0__:expired", b"brief"])

    def test_a_suspended_follower_is_replaced_and_writes_nothing_afterwards(self):
        self.follow()
        old = follower([self.a, self.b])
        new = self.b if old is self.a else self.a
        old.child.send_signal(signal.SIGSTOP)
        must(self.master, "INCR", "n")
        catch_up(self.master, follower([new]))
        must(new, "REPLICAOF", "NO", "ONE")
        must(new, "INCRBY", "n", 10)
        must(self.master, "FLUSHALL")
        old.child.send_signal(signal.SIGCONT)
        wait_for(lambda: replication(self.master)["connected_slaves"] == "0", "the old follower to stop")
        self.assertEqual((must(old, "GET", "n"), self.stats("sync_full")), (b"11", 1))

    def test_a_partial_copy_is_neither_served_nor_dumped_nor_cut_over(self):
        must(self.master, "DEBUG", "POPULATE", 100_000)
        must(self.a, "REPLICAOF", "127.0.0.1", self.master.port)
        wait_for(lambda: b"loading:1" in must(self.b, "INFO", "persistence"), "the load")
        self.a.kill()
        self.master.kill()
        expect_error(call(self.b, "GET", "key:1"), b"LOADING")
        expect_error(call(self.b, "REPLICAOF", "NO", "ONE"), b"only a part")
        export = [self.servers.nokv, "export", "--cluster", self.cluster, "--format", "rdb"]
        self.assertIn(b"only a part", subprocess.run(export, capture_output=True).stderr)
        self.assertEqual([path.name for path in self.a.folder.iterdir()], ["log"])
        must(self.b, "REPLICAOF", "ABORT", "SYNC")
        must(self.b, "SET", "k", 1)

    def test_a_command_that_fails_stops_the_stream_before_its_transaction(self):
        snapshot = self.dump().read_bytes()
        with socket.create_server(("127.0.0.1", 0)) as mock:
            must(self.a, "REPLICAOF", "127.0.0.1", mock.getsockname()[1])
            with mock.accept()[0] as link:
                while b"PSYNC" not in link.recv(4096):
                    link.sendall(b"+OK\r\n")
                stream = [["INCR", "n"], ["MULTI"], ["INCR", "n"], ["LPUSH", "n", 1], ["EXEC"], ["INCR", "n"]]
                link.sendall(b"+FULLRESYNC %s 0\r\n$%d\r\n%s" % (b"0" * 40, len(snapshot), snapshot))
                link.sendall(b"".join(map(encode, stream)))
                wait_for(lambda: "(in LPUSH n)" in replication(self.b).get("nokv_master_link_error", ""), "the error")
                self.assertEqual(must(self.b, "GET", "n"), b"1")

    def test_unsupported_types_are_refused_or_skipped(self):
        if not real_program("redis-8.8"):
            self.skipTest("$NOKV_TEST_SERVERS lacks redis-8.8")
        self.master = self.servers.real("redis-8.8", *MASTER_OPTIONS)
        must(self.master, "VADD", "vectors", "VALUES", 2, 1, 2, "a")
        must(self.a, "SET", "kept", 1)
        must(self.a, "REPLICAOF", "127.0.0.1", self.master.port)
        wait_for(lambda: "vectors" in replication(self.b).get("nokv_master_link_error", ""), "the error")
        self.assertEqual(must(self.b, "KEYS", "*"), [b"kept"])
        must(self.b, "CONFIG", "SET", "nokv-skip-unsupported", "yes")
        catch_up(self.master, self.b)
        full_syncs = self.stats("sync_full")
        with Client(self.master.port) as client:
            more = ["VADD", "vectors", "VALUES", 2, 3, 4, "b"]
            dataset.run(client, [["MSET", "k", 1, "to", 2], more, ["RENAME", "vectors", "to"]])
        catch_up(self.master, self.b)
        self.assertEqual((must(self.b, "KEYS", "*"), self.stats("sync_full")), ([b"k"], full_syncs))

    def test_the_setting_applies_once(self):
        must(self.master, "SET", "k", "old")
        configured = self.servers.gateway(self.cluster, "--replicaof", "127.0.0.1", self.master.port)
        catch_up(self.master, configured)
        must(self.b, "REPLICAOF", "NO", "ONE")
        self.assertEqual(must(self.b, "SET", "k", "new", "GET"), b"old")
        restart(configured)
        self.assertEqual((replication(configured)["role"], must(configured, "GET", "k")), ("master", b"new"))

    def test_the_setting_does_not_repeat_the_command(self):
        self.follow()
        must(self.a, "REPLICAOF", "NO", "ONE")
        must(self.a, "SET", "k", "new")
        configured = self.servers.gateway(self.cluster, "--replicaof", "127.0.0.1", self.master.port)
        self.assertEqual((replication(configured)["role"], must(configured, "GET", "k")), ("master", b"new"))

    def test_an_import_excludes_another_unless_it_hangs_and_deletes_nothing(self):
        must(self.master, "SET", "small", 1)
        must(self.master, "FUNCTION", "LOAD", dataset.LIBRARY % 7)
        small = self.dump().rename(self.master.folder / "small.rdb")
        must(self.master, "DEBUG", "POPULATE", 300_000)
        first = self.start_import(self.dump())
        wait_for(lambda: must(self.a, "RANDOMKEY") is not None, "the first batch")
        self.assertIn(b"another import", self.import_error(small))
        first.send_signal(signal.SIGSTOP)
        must(self.a, "SET", "written", "since")
        self.assertIsNone(self.import_error(small))
        count = must(self.b, "DBSIZE")
        first.send_signal(signal.SIGCONT)
        self.assertIn(b"has taken over", first.communicate()[1])
        self.assertEqual(must(self.b, "DBSIZE"), count)
        self.assertEqual(must(self.b, "MGET", "written", "small"), [b"since", b"1"])
        self.assertEqual(must(self.b, "FCALL", "version", 0), 7)

    def test_gateways_that_share_a_directory_write_whole_dumps_and_have_no_replicas(self):
        folder = self.servers.folder
        gateways = [self.servers.gateway(self.cluster, "--dir", folder) for _ in range(2)]
        must(self.a, "MSET", *range(6000))
        with Client(gateways[0].port) as first, Client(gateways[1].port) as second:
            first.send([["SAVE"]])
            self.assertEqual([second.call("SAVE"), first.read()], [Status(b"OK")] * 2)
            first.must("BGSAVE")
            wait_for(lambda: first.info("persistence")["rdb_saves"] == "2", "BGSAVE")
        self.assertEqual([path.name for path in folder.glob("dump*")], ["dump.rdb"])
        self.assertEqual(must(self.servers.real(MASTER, "--dir", folder), "DBSIZE"), 3000)
        for command in [["SYNC"], ["PSYNC", "?", -1]]:
            expect_error(call(self.a, *command), b"has no replicas")

    @unittest.skipUnless(os.environ.get("NOKV_OLDER"), "$NOKV_OLDER is not set")
    def test_every_way_in_refuses_an_older_gateway(self):
        self.follow()
        current, self.servers.nokv = self.servers.nokv, os.environ["NOKV_OLDER"]
        older = self.servers.gateway(self.cluster)
        self.servers.nokv = current
        must(older, "SET", "stray", 1)
        wait_for(lambda: "earlier release" in replication(self.b).get("nokv_master_link_error", ""), "the error")
        older.kill()
        wait_for(lambda: self.stats("sync_full") == 2, "a full sync")
        catch_up(self.master, self.b)
        self.assertIsNone(must(self.b, "GET", "stray"))

        must(self.a, "REPLICAOF", "NO", "ONE")
        older.start()
        wait_for(older.answers, "the older gateway")
        importing = self.start_import(self.dump())
        setting = ["--port", str(free_port()), "--replicaof", "localhost", str(self.master.port)]
        configured = subprocess.run(
            [current, "redis", "--cluster", self.cluster, *setting], capture_output=True, timeout=60
        )
        self.assertIn(b"earlier release", configured.stderr)
        self.assertIn(b"earlier release", importing.communicate()[1])
        expect_error(call(self.a, "REPLICAOF", "127.0.0.1", self.master.port), b"earlier release")


if __name__ == "__main__":
    unittest.main()
