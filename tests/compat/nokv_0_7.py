"""A client of the Go original on a cluster, from the .proto files alone: python nokv_0_7.py PROGRAM.

It starts `PROGRAM cluster` in a new directory, and needs grpcio-tools.
"""

import copy
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading

import grpc
from grpc_tools import protoc

PROTO = pathlib.Path(__file__).parents[2] / "host/cluster/proto/proto"
TRIES = 5
METHODS = ("Get", "BatchGet", "Scan", "Prewrite", "Commit", "BatchRollback", "ResolveLock", "CheckTxnStatus")
checks = 0


def same(found, wanted):
    global checks
    checks += 1
    if found != wanted:
        raise AssertionError(f"found {found!r}, wanted {wanted!r}")


def generate(out):
    files = [str(path) for path in sorted((PROTO / "pb").glob("*.proto"))]
    args = ["protoc", f"-I{PROTO}", f"--python_out={out}", f"--grpc_python_out={out}"]
    same(protoc.main(args + files), 0)
    sys.path.insert(0, out)


class Client:
    """The rules of the Go client: a fixed list of stores, and the first peer is taken for the leader."""

    def __init__(self, stores, pd):
        self.stores = {id: tinykv_rpc.TinyKvStub(grpc.insecure_channel(at)) for id, at in stores.items()}
        self.pd = pd_rpc.PDStub(grpc.insecure_channel(pd))
        self.regions = {}
        self.met = set()
        # For the test: the regions as each method is to know them at its next call.
        self.stale = {}

    def ts(self):
        return self.pd.Tso(pd.TsoRequest(count=1), timeout=10).timestamp

    def learn(self, region):
        self.regions[region.id] = [region, region.peers[0].store_id]

    def region(self, key):
        for region, _ in self.regions.values():
            if region.start_key <= key and (not region.end_key or key < region.end_key):
                return region.id
        found = self.pd.GetRegionByKey(pd.GetRegionByKeyRequest(key=key), timeout=10)
        same(found.not_found, False)
        self.learn(found.region)
        return found.region.id

    def ask(self, method, key, request):
        if method in self.stale:
            self.regions = self.stale.pop(method)
        id = self.region(key)
        for _ in range(TRIES):
            # A read looks its region up again. A write keeps the id, and fails unless it was told of that region anew.
            if method in ("Get", "BatchGet", "Scan"):
                id = self.region(key)
            region, store = self.regions[id]
            epoch = region_pb.RegionEpoch(conf_ver=region.epoch_conf_version, version=region.epoch_version)
            message = getattr(kv, f"Kv{method}Request")(
                context=kv.Context(region_id=id, region_epoch=epoch), request=request
            )
            answer = getattr(self.stores[store], f"Kv{method}")(message, timeout=10)
            if not answer.HasField("region_error"):
                same(answer.HasField("response"), True)
                return answer.response
            error = answer.region_error
            self.met.add((method, error.ListFields()[0][0].name))
            if error.HasField("not_leader"):
                if error.not_leader.HasField("leader"):
                    self.regions[id][1] = error.not_leader.leader.store_id
            elif error.HasField("epoch_not_match"):
                del self.regions[id]
                for region in error.epoch_not_match.regions:
                    self.learn(region)
            else:
                raise AssertionError(error)
        raise AssertionError(f"{method}: no answer in {TRIES} tries")

    def write(self, pairs):
        """Two phases, as TwoPhaseCommit does them; gives start and commit."""
        start = self.ts()
        primary = next(iter(pairs))
        # Grouped once, the region of the primary first. A value of None deletes.
        groups = {}
        for key, value in pairs.items():
            one = mutation.Mutation(op="Delete" if value is None else "Put", key=key, value=value)
            groups.setdefault(self.region(key), []).append(one)
        for group in groups.values():
            request = kv.PrewriteRequest(mutations=group, primary_lock=primary, start_version=start, lock_ttl=3000)
            same(list(self.ask("Prewrite", group[0].key, request).errors), [])
        commit = self.ts()
        for group in groups.values():
            request = kv.CommitRequest(keys=[one.key for one in group], start_version=start, commit_version=commit)
            same(self.ask("Commit", group[0].key, request).HasField("error"), False)
        return start, commit

    def scan(self, key, limit):
        """Goes on behind a page with its last byte increased, and behind an empty one at the region's end."""
        pairs, version = [], self.ts()
        while len(pairs) < limit:
            request = kv.ScanRequest(start_key=key, include_start=True, limit=limit - len(pairs), version=version)
            page = self.ask("Scan", key, request).kvs
            pairs += [(pair.key, pair.value) for pair in page]
            if page:
                key = page[-1].key[:-1] + bytes([page[-1].key[-1] + 1])
            elif not (key := self.regions[self.region(key)][0].end_key):
                break
        return pairs

    def get(self, key):
        found = self.ask("Get", key, kv.GetRequest(key=key, version=self.ts()))
        same(found.HasField("error"), False)
        return None if found.not_found else found.value


def keys(client):
    client.write({b"a": None})
    start, commit = client.write({b"a": b"1", b"b": b""})
    same((client.get(b"a"), client.get(b"b"), client.get(b"c")), (b"1", b"", None))
    gets = [kv.GetRequest(key=b"a", version=at) for at in (start, commit)]
    found = client.ask("BatchGet", b"a", kv.BatchGetRequest(requests=gets)).responses
    same([one.not_found for one in found], [True, False])
    found = client.ask("Scan", b"a", kv.ScanRequest(start_key=b"a", include_start=True, limit=9))
    same([(pair.key, pair.value) for pair in found.kvs], [(b"a", b"1"), (b"b", b"")])


def locks(client):
    start = client.ts()
    puts = [mutation.Mutation(key=key, value=b"x") for key in (b"a", b"b")]
    request = kv.PrewriteRequest(mutations=puts, primary_lock=b"a", start_version=start, lock_ttl=60000)
    same(list(client.ask("Prewrite", b"a", request).errors), [])
    found = client.ask("Get", b"b", kv.GetRequest(key=b"b", version=client.ts()))
    same((found.error.locked.primary_lock, found.error.locked.lock_version, found.not_found), (b"a", start, False))
    now = client.ts()
    check = kv.CheckTxnStatusRequest(
        primary_key=b"a", lock_ts=start, current_ts=now, caller_start_ts=now, rollback_if_not_exist=True
    )
    found = client.ask("CheckTxnStatus", b"a", check)
    same((found.action, found.lock_ttl), (kv.CheckTxnStatusMinCommitTsPushed, 60000))
    client.ask("BatchRollback", b"a", kv.BatchRollbackRequest(keys=[b"a"], start_version=start))
    found = client.ask("CheckTxnStatus", b"a", check)
    same(found.action, kv.CheckTxnStatusLockNotExistRollback)
    found = client.ask("ResolveLock", b"a", kv.ResolveLockRequest(start_version=start, keys=[b"a", b"b"]))
    same(found.resolved_locks, 1)
    same((client.get(b"a"), client.get(b"b")), (b"1", b""))


def control(client):
    ids = client.pd.AllocID(pd.AllocIDRequest(count=3), timeout=10)
    same((ids.count, client.pd.AllocID(pd.AllocIDRequest(), timeout=10).first_id >= ids.first_id + 3), (3, True))
    same(client.pd.StoreHeartbeat(pd.StoreHeartbeatRequest(store_id=7), timeout=10).accepted, True)
    region, _ = client.regions[client.region(b"a")]
    same(client.pd.RegionHeartbeat(pd.RegionHeartbeatRequest(region=region), timeout=10).accepted, True)
    same(client.pd.RemoveRegion(pd.RemoveRegionRequest(region_id=region.id), timeout=10).removed, False)


def nodes(dir):
    return json.loads((dir / "cluster.json").read_text())["nodes"]


def connect(dir, down=None):
    places = {node["id"]: node["addr"] for node in nodes(dir)}
    return Client(places, next(at for id, at in places.items() if id != down))


def operate(dir, *words):
    return subprocess.check_output([sys.argv[1], "cluster", *map(str, words), "--workdir", str(dir)])


def everything(client):
    keys(client)
    locks(client)
    control(client)


def everything_after(client, error):
    """Each method begins with what the client knew before a change, meets the error, and succeeds."""
    client.stale = {method: copy.deepcopy(client.regions) for method in METHODS}
    client.met.clear()
    everything(client)
    same({method for method, met in client.met if met == error}, set(METHODS))


def split(dir, client):
    before, _ = client.regions[client.region(b"a")]
    operate(dir, "split", "m")
    everything_after(client, "epoch_not_match")
    same(client.region(b"a") != client.region(b"z"), True)
    client.write({b"z": b"9", b"a": b"1"})
    same(client.scan(b"", 9), [(b"a", b"1"), (b"b", b""), (b"z", b"9")])
    beat = client.pd.RegionHeartbeat.future(pd.RegionHeartbeatRequest(region=before), timeout=10)
    same(beat.code(), grpc.StatusCode.FAILED_PRECONDITION)


def new_leader(dir, client):
    region, leader = client.regions[client.region(b"a")]
    heir = next(peer.store_id for peer in region.peers if peer.store_id != leader)
    operate(dir, "lead", region.id, heir)
    found = client.pd.GetRegionByKey(pd.GetRegionByKeyRequest(key=b"a"), timeout=10)
    same(found.region.peers[0].store_id, heir)
    everything_after(client, "not_leader")


def death_of_a_leader(dir, client):
    """The original gives up when a store dies; a client that begins then finds the new leader."""
    leader = client.regions[client.region(b"a")][1]
    os.kill(next(node["pid"] for node in nodes(dir) if node["id"] == leader), signal.SIGKILL)
    for _ in range(100):
        try:
            same(connect(dir, leader).get(b"a"), b"1")
            break
        except grpc.RpcError:
            threading.Event().wait(0.1)
    client = connect(dir, leader)
    client.write({b"a": b"2"})
    same(client.get(b"a"), b"2")


with tempfile.TemporaryDirectory() as temporary:
    generate(temporary)
    from pb import mutation_pb2 as mutation
    from pb import pd_pb2 as pd
    from pb import pd_pb2_grpc as pd_rpc
    from pb import region_pb2 as region_pb
    from pb import tinykv_pb2 as kv
    from pb import tinykv_pb2_grpc as tinykv_rpc

    data = pathlib.Path(temporary) / "cluster"
    command = [sys.argv[1], "cluster", "--redis-addr", "127.0.0.1:0", "--workdir", str(data)]
    cluster = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        for _ in range(4):
            cluster.stdout.readline()
        client = connect(data)
        operate(data, "status", "--wait")
        everything(client)
        split(data, client)
        new_leader(data, client)
        death_of_a_leader(data, client)
    finally:
        cluster.send_signal(signal.SIGINT)
        cluster.wait()
print(f"{checks} checks")
