"""Waits end on a timeout or a signal."""

import textwrap

import pytest

PRELUDES = {
    "signal": """
        import signal
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        def interrupt_soon():
            signal.setitimer(signal.ITIMER_REAL, 0.5)
    """,
    "gevent": """
        import gevent.monkey, signal
        gevent.monkey.patch_all()
        def interrupt_soon():
            gevent.Timeout(0.5, KeyboardInterrupt()).start()
    """,
}
INTERRUPT = """
def interrupt(call):
    try:
        interrupt_soon()
        while True:
            call()
    except KeyboardInterrupt:
        pass
"""


@pytest.fixture(params=PRELUDES)
def run_waits(request, run):
    return lambda program: run(textwrap.dedent(PRELUDES[request.param]) + INTERRUPT + textwrap.dedent(program))


def test_serve_behind_another_caller_can_be_interrupted(run_waits):
    program = """
        import threading
        with nokv.serve(path) as server:
            os.kill(server.pid, signal.SIGSTOP)
            other = threading.Thread(target=lambda: nokv.serve(path, timeout=1000).close())
            other.start()
            interrupt(lambda: nokv.serve(path, timeout=1000))
            try:
                nokv.serve(path, timeout=0.1)
            except nokv.ServerError as error:
                print(error)
            os.kill(server.pid, signal.SIGCONT)
            other.join()
        nokv.Db(path).close()
    """
    assert "timeout=0.1" in run_waits(program)


def test_closing_a_server_that_hangs_can_be_interrupted(run_waits):
    run_waits("""
        server = nokv.serve(path)
        os.kill(server.pid, signal.SIGSTOP)
        interrupt(server.close)
        os.kill(server.pid, signal.SIGCONT)
        nokv.serve(path).close()
    """)


def test_stalled_writes_and_a_checkpoint_can_be_interrupted(run_waits):
    run_waits("""
        db = nokv.Db(path, mem_table_bytes="1MiB", background_bytes_per_second="64KiB")
        def fill(writes):
            with writes:
                for _ in range(200):
                    writes[os.urandom(16)] = os.urandom(900)
        interrupt(lambda: fill(db.batch()))
        interrupt(lambda: fill(db.transaction()))
        interrupt(lambda: db.set(os.urandom(16), os.urandom(900)))
        interrupt(lambda: db.checkpoint(os.urandom(8).hex()))
        assert not db.closed
        os._exit(0)
    """)
