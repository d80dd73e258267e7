"""The Python SDK under the servers, pools and green threads that programs run in."""

import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from python_sdk import load, running

duramen = load()
# pyuwsgi is uWSGI as an extension module, so it also works with a Python that has no libpython.
PACKAGES = ["eventlet==0.41.4", "gevent==26.9.0", "gunicorn==27.0.1", "pyuwsgi==2.0.31", "packaging"]
# Connects before the server forks, as a module that creates its topic does.
APPLICATION = """import duramen, functools
with duramen.connect(request_timeout=10) as client:
    client.admin.create_topic({topic!r}, exist_ok=True)

@functools.cache
def producer():
    return duramen.connect(request_timeout=10).producer({topic!r})

def application(environ, start_response):
    offset = producer().send_now("order").offset
    start_response("200 OK", [])
    return [str(offset).encode()]
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    home = tmp_path_factory.mktemp("servers")
    subprocess.run([sys.executable, "-m", "venv", home], check=True)
    subprocess.run([home / "bin/pip", "install", "--quiet", *PACKAGES], check=True)
    return home / "bin/python"


@pytest.mark.timeout(120, func_only=True)
@pytest.mark.parametrize(
    "command",
    [
        "uwsgi --http-socket fd://{fd} --master --processes 3 --die-on-term --module shop",
        "uwsgi --http-socket fd://{fd} --master --processes 2 --threads 2 --die-on-term --module shop",
        "gunicorn --bind fd://{fd} --preload --workers 3 shop",
        "gunicorn --bind fd://{fd} --preload --workers 2 --worker-class gevent shop",
    ],
)
def test_forking_server(cluster, python, name, tmp_path, command):
    (tmp_path / "shop.py").write_text(APPLICATION.format(topic=name))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        program, *arguments = command.format(fd=listener.fileno()).split()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        options = {"cwd": tmp_path, "pass_fds": [listener.fileno()], "stdout": None, "stderr": None}
        with running(cluster, *arguments, program=python.parent / program, **options) as server, ThreadPoolExecutor(6) as pool:
            try:
                offsets = list(pool.map(lambda _: int(urllib.request.urlopen(url, timeout=30).read()), range(60)))
            finally:
                server.terminate()
                server.wait(timeout=60)
    assert sorted(offsets) == list(range(60))


@pytest.mark.timeout(120, func_only=True)
@pytest.mark.parametrize("patch", ["from gevent import monkey; monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"])
def test_green_threads_run_while_others_wait(cluster, python, name, patch):
    script = f"""if True:
        {patch}
        import duramen, threading
        client = duramen.connect()
        client.admin.create_topic({name!r})
        client.admin.create_queue({name!r}, {name!r})
        worker = client.worker({name!r}, concurrency=4, max_messages=20)
        thread = threading.Thread(target=worker.run, args=[lambda message: duramen.Outcome.done(reply=message.value)])
        thread.start()
        print(sum(int(client.request({name!r}, str(number))) for number in range(20)))
        thread.join()"""
    with running(cluster, "-c", script, program=python) as process:
        printed, errors = process.communicate(timeout=90)
    assert (printed, process.returncode) == ("190\n", 0), errors


@pytest.mark.timeout(120, func_only=True)
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_process_pool_gets_records_and_returns_outputs(cluster, name, tmp_path, method):
    (tmp_path / "job.py").write_text(f"""import concurrent.futures, duramen, multiprocessing
def double(record):
    return duramen.Output({name!r} + ".doubled", record.value * 2)
if __name__ == "__main__":
    client = duramen.connect()
    client.admin.create_topic({name!r} + ".doubled")
    with client.producer(client.admin.create_topic({name!r}).name) as producer:
        for number in range(5): producer.send(str(number))
    with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context({method!r})) as pool, client.pipeline({name!r}, {name!r}) as pipeline:
        for batch in pipeline.batches(timeout=0):
            pipeline.commit(batch, pool.map(double, batch))
    print(*(record.value.decode() for record, _ in zip(client.consumer({name!r} + ".doubled").records(timeout=5), range(5))))
""")
    with running(cluster, tmp_path / "job.py") as process:
        printed, errors = process.communicate(timeout=90)
    assert printed == "00 11 22 33 44\n", errors
