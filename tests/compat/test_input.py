"""Tests the command with files and values as people save and type them."""

import gzip
import json
import os
import pty
import re
import subprocess
import time
from pathlib import Path

import pytest
import zstandard
from conftest import Cluster
from secured import GRPC, PATIENCE, PROGRAM, Servers, password_login, wait_for

BOM = "\ufeff".encode()
LINES = '{"id":"007","note":"é, \\"x\\""}\n{"id":"2","note":"a\\nb"}\n'
TABLE = 'id,note\n007,"é, ""x"""\n2,"a\nb"\n'
RECORDS = list(zip(["007", "2"], LINES.splitlines(), strict=True))
OBJECTS = [json.loads(it) for it in LINES.splitlines()]


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(1)
    yield started
    started.stop()


class Shell:
    """Runs commands in which T stands for a new topic."""

    def __init__(self, cluster, topic):
        self.topic, self.env = topic, {"DURAMEN_SERVERS": cluster.grpc}
        self.run("topic create T")

    def words(self, line):
        return [PROGRAM, *(self.topic if it == "T" else it for it in line.split())]

    def run(self, line, stdin=b"", code=0):
        done = subprocess.run(self.words(line), input=stdin, env=self.env, capture_output=True, timeout=PATIENCE)
        assert done.returncode == code, done.stderr
        self.notes = done.stderr.decode()
        return done.stdout

    def decline(self, line, code=1):
        """Runs a command on a terminal, and answers no. Returns its notes and questions."""
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"n\n")
        assert subprocess.call(self.words(line), stdin=terminal, stderr=terminal, env=self.env, timeout=PATIENCE) == code
        os.write(terminal, b"\0")
        shown = b""
        while b"\0" not in shown:
            shown += os.read(keyboard, 4096)
        os.close(terminal)
        os.close(keyboard)
        return shown.decode()

    def records(self, options=""):
        return [json.loads(it) for it in self.run(f"consume T --json {options}").splitlines()]

    def pairs(self):
        return [(it["key"], it["value"]) for it in self.records()]


@pytest.fixture
def shell(cluster, name):
    return Shell(cluster, name)


def test_every_way_to_save_a_file_gives_the_same_records(shell):
    texts = [LINES, LINES.replace("\n", "\r\n"), "\n" + LINES.replace("\n", "\n\n"), LINES.strip(), TABLE, TABLE.strip(), f"\n{TABLE},\n\n"]
    texts += [json.dumps(OBJECTS, ensure_ascii=False, indent=it) for it in (None, 2)]
    texts += ["".join(json.dumps(it, ensure_ascii=False, indent=1) for it in OBJECTS)]
    texts += [f'{top}id{it}note{it}\r\n007{it}"é, ""x"""{it}\r\n2{it}"a\nb"{it}\r\n' for top, it in [("", ";"), ("", "\t"), ("", "|"), ("sep=;\r\n", ";")]]
    files = [text.encode(it) for text in texts for it in ["utf-8", "utf-16"]]
    files += [LINES.encode(it) for it in ["utf-8-sig", "utf-16-le", "utf-16-be"]]
    files += [gzip.compress(files[0][:9]) + gzip.compress(files[0][9:]), zstandard.compress(TABLE.encode("utf-16"))]
    for file in files:
        shell.run("produce T --key-field id", file)
        assert shell.notes == "", file
    assert shell.pairs() == RECORDS * len(files)


@pytest.mark.parametrize(
    ("options", "file", "pairs", "warning"),
    [
        ("-K : -Z", BOM + b"ann:1\r\n\r\nbob:\r\n", [("ann", "1"), ("bob", None)], ""),
        (r"-K \t", b"a\tb\n", [("a", "b")], ""),
        ("", "a\n\nb\n".encode("utf-16"), [(None, "a"), (None, ""), (None, "b")], ""),
        ("", gzip.compress(b"a\n"), [(None, "a")], ""),
        ("", b"a\r\n", [(None, "a\r")], "carriage return"),
        ("--raw -k k", BOM + b"a\r\n", [("k", "\ufeffa\r")], ""),
        ("", b"[\n1]", [(None, "["), (None, "1]")], "--format array"),
        ("", b"a;b\n1;2\n", [(None, "a;b"), (None, "1;2")], "--format csv"),
        ("--format csv", BOM + b'a,b\r\n1,"x\r\ny"\r\n', [(None, r'{"a":"1","b":"x\r\ny"}')], ""),
        ("", b"\x10\x04 \0", [(None, "\x10\x04 \0")], "NUL bytes"),
        ("--format array", b'[1.10, "a ]", [2]]', [(None, "1.10"), (None, '"a ]"'), (None, "[2]")], ""),
        ("--key-field /0", b"[1,2]\n[3]\n", [("1", "[1,2]"), ("3", "[3]")], ""),
        ("--format csv --separator :", b"a:b\n1,5:2\n", [(None, '{"a":"1,5","b":"2"}')], ""),
    ],
)
def test_options_decide_what_a_record_is(shell, options, file, pairs, warning):
    shell.run(f"produce T {options}", file)
    assert warning in shell.notes and bool(warning) == bool(shell.notes)
    assert shell.pairs() == pairs


def test_unreadable_input_names_its_cause_and_stores_nothing(shell):
    for options, file, cause in [
        ("--key-field user.id", b'{"user":{"id":1}}', "did you mean /user/id?"),
        ("--key-field id", b"ID;a\n1;2\n", 'CSV row 1: there is no field "id"; did you mean ID?'),
        ("--key-field id", b'{"a":1}', 'the fields are ["a"]'),
        ("--timestamp-field t", b'{"t":"02/03/2018"}', "2018-03-02T00:00:00.000Z or 2018-02-03"),
        ("--format csv", b'a,b\n1,"2\n3,4\n', "line 2 of the CSV: a quote is not closed"),
        ("--format csv", b'a,b\n1,"x\n2,y\n3,"z"\n', "line 2 of the CSV: text follows a closing quote"),
        ("--format csv", b'a, b\n1, "x"\n', "a space precedes"),
        ("--key-field id", b"id=1,name=x\n", "not JSON"),
        ("--format json", b"```json\n", "code fence"),
        ("--format json", b"// orders\n", "comment"),
        ("--format json", b'{"a":NaN}', "null for NaN"),
        ("--format json", b'{"a":1,}', "comma after the last"),
        ("--key-field id", b"Orders\nid,a\n1,2\n", "remove titles"),
        ("", b"BZh11AY&SYabc", "bzip2"),
        ("--format csv", b"a,b\n1\n", '"b" is missing'),
        ("--format csv", b"a,a\n1,2\n", "name each column once"),
        ("--format csv", b"Orders\na;b\n", "the first line must name"),
        ("--format csv", "a\né\n".encode("cp1252"), "not UTF-8"),
        ("--format array", b"[1 2]", "a comma"),
        ("--format array", b"[12", "ends within"),
        ("-K :", b"a:1\rb:2\r", "no line feeds"),
        ("", gzip.compress(b"abc" * 99)[:-9], "gzip is damaged"),
        ("", b"PK\3\4abc", "ZIP"),
    ]:
        shell.run(f"produce T {options}", file, code=1)
        assert cause in shell.notes
    assert shell.records() == []


ONE_ROW = [{"id": "1", "v": "2"}]
GOODS = b"1001,Pen,19.99\n1002,Ink,5.00\n"


@pytest.mark.parametrize(
    ("options", "file", "values", "note"),
    [
        ("csv --columns id,name,price", GOODS, [{"id": "1001", "name": "Pen", "price": "19.99"}, {"id": "1002", "name": "Ink", "price": "5.00"}], ""),
        ("csv --columns id,v --skip-lines 1", b"old,names\n1, 2\n", ONE_ROW, ""),
        ("csv --skip-lines 0", b"10,20\n1,2\n", [{"10": "1", "20": "2"}], ""),
        ("csv", b"land,2019\nPeru,2\n", [{"land": "Peru", "2019": "2"}], "--columns"),
        ("csv", b"# exported 2026-03-04, shop\nid,v\n1,2\n", ONE_ROW, "skipped 1 line"),
        ("csv", b'# 5" disks\r\n# sold\r\n\r\nid;v\r\n1;2\r\n', ONE_ROW, "skipped 2 lines"),
        ("csv", b"# name, city, note\nAda, Rome\nBob, Oslo\n", [{"Ada": "Bob", "Rome": "Oslo"}], 'the columns are "Ada, Rome"'),
        ("csv", b"# id,v\n1,2\n", [{"# id": "1", "v": "2"}], "--skip-lines"),
        ("csv", b"#,v\n1,2\n", [{"#": "1", "v": "2"}], ""),
        ("csv", b"Orders of March\nid|v\n1|2\n", ONE_ROW, '"Orders of March"'),
        ("csv", b"Orders,\nid,v\n1,2\n", ONE_ROW, "skipped 1 line"),
        ("csv --skip-lines 1", b"Orders, March\nid,v\n1,2\n", ONE_ROW, ""),
        ("csv", b"tags\na|b\nc|d\n", [{"tags": "a|b"}, {"tags": "c|d"}], "not at '|'"),
        ("csv", b"id,tags|labels\n1,a|b\n", [{"id": "1", "tags|labels": "a|b"}], "split at ','"),
        ("csv", b"id;name;price, EUR\n1;Pen;1,50;\n", [{"id": "1", "name": "Pen", "price, EUR": "1,50"}], ""),
        ("csv", GOODS, [{"1001": "1002", "Pen": "Ink", "19.99": "5.00"}], "looks like data; if there is no header, name the columns with --columns"),
        ("csv", b"2024,2025,total\n10,20,30\n", [{"2024": "10", "2025": "20", "total": "30"}], "looks like data"),
        ("tsv", b"#user\tgroups\nada\tdev,ops,qa\n", [{"#user": "ada", "groups": "dev,ops,qa"}], ""),
        ("csv", b"id:v\n1:2\n", [{"id:v": "1:2"}], "not at ':'"),
        ("csv --separator :", b"id:v\nx:a, b\ny:c, 3\n", [{"id": "x", "v": "a, b"}, {"id": "y", "v": "c, 3"}], ""),
        ("tsv", b"size, colour\nlarge, red\n", [{"size": "large", "colour": "red"}], "split at ','"),
        ("tsv", b"name\nLane, Ada\n", [{"name": "Lane, Ada"}], ""),
        ("tsv", b"a,b,c\tv\nx,y,z\t2\n", [{"a,b,c": "x,y,z", "v": "2"}], ""),
        ("tsv", b"id,v\n1,2\n", ONE_ROW, "split at ','"),
        ("array", b'{"data":[{"id":1},{"id":2}]}\n', [{"data": [{"id": 1}, {"id": 2}]}], 'an object with an array in "data"'),
        ("array", b'{"box":[1],"a":"b","page":{"rows":[[1]]}}', [{"box": [1], "a": "b", "page": {"rows": [[1]]}}], 'array in "page"'),
        ("array", b'{"ids":[1,2]}', [{"ids": [1, 2]}], 'array in "ids"'),
        ("json", b'{\n"data":[{"id":1}]}', [{"data": [{"id": 1}]}], 'array in "data"'),
        ("json", b'{\n"items":[{}]}\n{\n"items":[]}', [{"items": [{}]}, {"items": []}], ""),
        ("array", b'[{"items":[{}]}]', [{"items": [{}]}], ""),
    ],
)
def test_doubtful_file_is_read_right_or_has_a_note(shell, options, file, values, note):
    shell.run(f"produce T --format {options}", file)
    assert note in shell.notes and bool(note) == bool(shell.notes)
    assert [json.loads(value) for _, value in shell.pairs()] == values


@pytest.mark.parametrize(
    ("options", "file", "cause"),
    [
        ("--format csv --skip-lines 1", b"Title\ra,b\r1,2\r", "has skipped all of it"),
        ("--key-field id", GOODS, "looks like data"),
        ("--format csv --columns id,name", GOODS, "--columns must name each column"),
        ("--format csv --columns id,id", GOODS, "each column once"),
        ("--format csv --skip-lines 4000000000", GOODS, "only 2 lines"),
        ("--format csv", b"# one\n# two\nid,v\nx\n", 'line 4 of the CSV: the column "v" is missing'),
        ("--timestamp-field day", b"id,day\n1,4/1/2026\n", "--date-format day-first or month-first"),
        ("--timestamp-field day", b"id,day\n1,46085\n", "2026-03-04T00:00:00.000Z in a spreadsheet; add --date-format excel"),
    ],
)
def test_file_that_would_be_misread_names_the_option_for_it(shell, options, file, cause):
    shell.run(f"produce T {options}", file, code=1)
    assert cause in shell.notes
    assert shell.records() == []


@pytest.mark.parametrize(
    ("options", "days", "expected"),
    [
        ("", "3/31/2026 4/1/2026", "2026-03-31 2026-04-01"),
        ("--date-format day-first", "4/1/2026", "2026-01-04"),
        ("--date-format month-first", "4/1/2026", "2026-04-01"),
        ("--date-format excel", "46085", "2026-03-04"),
    ],
)
def test_dates_follow_their_format(shell, options, days, expected):
    shell.run(f"produce T --format csv --timestamp-field day {options}", "".join(["id,day\n", *(f"1,{it}\n" for it in days.split())]).encode())
    assert [time.strftime("%F", time.gmtime(it["timestamp"] / 1000)) for it in shell.records()] == expected.split()


def test_numbers_keep_their_digits_and_times_their_meaning(shell):
    times = ["1700000000", "1700000000650.0", "1700000000650000", '"2023-11-14 22:13:20 UTC"', "20231114"]
    expected = [1_700_000_000_000 + it for it in (0, 650, 650, 0)] + [1_699_920_000_000]
    ids = [f"9876543210987654321{it}" for it in range(4)] + ["1.10"]
    shell.run("produce T --key-field id --timestamp-field t", "".join(f'{{"id":{id},"t":{t}}}\n' for id, t in zip(ids, times, strict=True)).encode())
    assert '"1700000000" is read as seconds since 1970: 2023-11-14T22:13:20.000Z' in shell.notes
    assert [(it["key"], it["timestamp"]) for it in shell.records()] == list(zip(ids, expected, strict=True))
    assert [len(shell.records(f"--since {it}")) for it in ["20231114", "20231115", "1700000001", "yesterday"]] == [5, 0, 0, 0]
    for line in ["consume T --since 2018", "replay T --since 1h --until 2h", "produce T --deliver-at 1h", "quota set --for a --produce-bytes 1Mb/s"]:
        shell.run(line, code=2)
    shell.run("produce T --timestamp-field t --timestamp-millis", b'{"t":1700000000}')
    assert shell.records()[-1]["timestamp"] == 1_700_000_000
    shell.run("produce T --timestamp-field t", b'{"t":-14182940}')
    assert "milliseconds before 1970" in shell.notes
    due = int(time.time()) + 86_400
    shell.run(f"produce T --deliver-at {due}", b"later")
    assert shell.records()[-1]["headers"] == [["deliver-at", f"{due}000"]]


@pytest.mark.parametrize(("options", "start"), [("", b"\n"), ("--format csv", b"a\n1\n"), ("--format json", b"[\n1,")])
def test_record_is_sent_before_the_input_ends(shell, options, start):
    with subprocess.Popen(shell.words(f"produce T {options}"), stdin=subprocess.PIPE, env=shell.env, bufsize=0) as process:
        process.stdin.write(start)
        assert len(wait_for(shell.records)) == 1


def test_settings_are_echoed_in_words(shell):
    printed = shell.run("queue create T --set ttl=3600 --set lease=PT1M --set start=2018-02-03")
    assert 'ttl: "3600" is 3.6 seconds' in shell.notes and b"lease=60s" in printed and b"2018-02-03T00:00:00.000Z" in printed
    assert b"1500MB" in shell.run("topic alter T -c retention.bytes=1.5G -c retention.ms=30")
    assert "1,500,000,000 bytes" in shell.notes and "30 milliseconds" in shell.notes


def test_settings_are_described_with_units(shell):
    shell.run("topic alter T -c retention.ms=365d")
    described = dict(re.findall(r"(?m)^(\S+\.(?:ms|bytes)) +(.*?) +(?:topic|default)$", shell.run("topic describe T").decode()))
    expected = {"retention.ms": "365d", "retention.bytes": "unlimited", "segment.bytes": "256MiB", "local.retention.ms": "-2 (as retention.ms)"}
    assert expected.items() <= described.items()


def test_local_retention_without_a_tier_has_a_note(shell):
    for line in ["topic alter T -c local.retention.ms=1d", "topic create untiered -c local.retention.bytes=1GiB"]:
        shell.run(line)
        assert "has no effect without remote.storage.enable=true" in shell.notes
    shell.run("topic alter T -c retention.ms=30d")
    assert shell.notes == ""


def test_lower_retention_asks_on_a_terminal(shell):
    shell.run("produce T --timestamp-field t", b'{"t":"2018-02-03"}\n{"t":null}\n')
    keyboard, terminal = pty.openpty()
    for change, answer, code in [("-c retention.ms=30d", "", 0), ("--reset retention.ms", "n\n", 1), ("-c retention.ms=1d", "y\n", 0)]:
        os.write(keyboard, answer.encode())
        assert subprocess.call(shell.words(f"topic alter T {change}"), stdin=terminal, stderr=terminal, env=shell.env, timeout=PATIENCE) == code
    assert b"older than 7 days will be deleted: by their timestamps, 1 of 2 records" in os.read(keyboard, 4096)


def test_offsets_with_a_mark_are_imported_and_a_misspelled_topic_is_named(shell, tmp_path):
    offsets = [{"topic": it, "partition": 0, "offset": 0} for it in [shell.topic, "misspelled"]]
    (tmp_path / "saved").write_text(json.dumps({"group": "g", "offsets": offsets[:1]}), "utf-8-sig")
    assert b"reset 1 partition" in shell.run(f"group import T {tmp_path}/saved")
    shell.run("group import T -", BOM + json.dumps({"group": "g", "offsets": offsets}).encode())
    assert "misspelled" in shell.notes and "check its spelling" in shell.notes


def test_secrets_and_configuration_accept_bom_and_utf16(tmp_path):
    (tmp_path / "node.toml").write_text('disk_reserve_bytes = "256MiB"\r\n', "utf-16")
    with Servers(tmp_path, 1, "--config node.toml") as servers:
        servers.create_certificates()
        file = tmp_path / "certs/node-1/node.pem"
        file.write_bytes(BOM + file.read_bytes())
        servers.start(servers.ids)
        servers.create_administrator()
        (tmp_path / "ca.pem").write_text(servers.read("ca.pem"), "utf-16")
        (tmp_path / "saved").write_bytes(BOM + b"correct horse battery\r\n")
        (tmp_path / "win.password").write_text("correct horse battery")
        servers.run("user create win --new-password-file saved")
        assert servers.json("topic list", password_login("win")) == []
        servers.run("quota set --for win --produce-bytes 10MB/s")
        assert "10000000" in servers.run("quota list --json")


@pytest.mark.parametrize(("home", "existing", "expected"), [("~", "home", "home/data"), ("$HOME", "home", "home/data"), ("~", "~/data", "~/data")])
def test_home_directory_is_expanded_unless_the_literal_one_exists(tmp_path, home, existing, expected):
    (tmp_path / existing).mkdir(parents=True)
    (tmp_path / "node.toml").write_text(f'dir = "{home}/data"', "utf-8-sig")
    address = Servers(tmp_path, 1).addresses(0)
    line = f"server --id 1 --config node.toml --listen {address} --seed {address} --exit-with-stdin"
    with subprocess.Popen([PROGRAM, *line.split()], cwd=tmp_path, env={"HOME": tmp_path / "home"}, stdin=subprocess.PIPE):
        found = wait_for(lambda: list(tmp_path.glob("*/*/identity.json")))
    assert [it.parent.relative_to(tmp_path) for it in found] == [Path(expected)]


def test_consume_and_replay_filter_records(shell):
    shell.run("produce T -K | --header from=us", b'a|{"mag":2,"at":["Alaska"]}\nb|{"mag":5}\nc|text\nd|{"mag":10}\n')
    for text, keys in [("value.mag>4", b"bd"), ("value.mag==2.0", b"a"), ("value.at.0==Alaska", b"a"), ("TEXT", b"c"), ("header.from==us&&key!=a", b"bcd")]:
        for command in ["consume", "replay"]:
            assert shell.run(f"{command} T -f %k --filter {text}").replace(b"\n", b"") == keys
    for options in ["", "--group T"]:
        assert [it["key"] for it in shell.records(f"--filter value.mag>4 --count 1 {options}")] == ["b"]
    assert [it["key"] for it in shell.records("--group T")] == ["c", "d"]
    shell.run("consume T --filter key==", code=2)
    assert "expected a word" in shell.notes


def test_filtered_copy_resumes_only_with_its_filter(shell, tmp_path):
    shell.run("produce T -K :", b"a:no\nb:yes\nc:no\nd:yes" + os.urandom(4000).hex().encode() + b"\ne:no\n")
    shell.run("topic create filtered -c max.message.bytes=1000")
    replay = f"replay T --to filtered --state {tmp_path}/state"
    shell.run(f"{replay} --filter yes", code=1)
    shell.run("topic alter filtered --reset max.message.bytes")
    shell.run(replay, code=1)
    assert "other options" in shell.notes
    shell.run(f"{replay} --filter yes")
    assert shell.run("consume filtered -f %k") == b"b\nd\n"


def test_one_of_a_kind_is_singular(shell):
    assert shell.run("topic alter T --partitions 1").endswith(b"has 1 partition\n")
    assert b": 1 replica per partition" in shell.run("topic alter T --replicas 1")


def test_lower_size_limit_says_how_much_it_deletes(shell):
    shell.run("produce T --compression none", (b"x" * 1000 + b"\n") * 300)
    assert re.search(r"up to 2\d\d\.\d+ kB of 3\d\d\.\d+ kB will be deleted", shell.decline("topic alter T -c retention.bytes=100000"))
    assert "up to 0 B of" in shell.decline("topic alter T -c retention.bytes=1GiB")


def test_unlimited_is_accepted_where_it_is_printed(shell):
    keys = re.findall(r"(\S+) +unlimited", shell.run("topic describe T").decode())
    assert keys
    options = " ".join(f"-c {key}=unlimited" for key in [*keys, "retention.ms"])
    stored = dict.fromkeys(keys, 2**63 - 1) | {"retention.ms": -1, "retention.bytes": -1}
    for command in ["alter T", "create boundless"]:
        config = json.loads(shell.run(f"topic {command} {options} --json"))["config"]
        assert {it["name"]: int(it["value"]) for it in config if it["explicit"]} == stored
    shell.run("topic alter T -c segment.bytes=unlimited", code=1)
    assert "unlimited" in shell.notes


def test_empty_data_directory_is_rejected(tmp_path):
    (tmp_path / "node.toml").write_text('dir = ""')
    servers = Servers(tmp_path, 1)
    address = servers.addresses(GRPC)
    assert "dir is empty" in servers.run(f"server --id 1 --config node.toml --listen {address} --seed {address}", "", code=2)


def test_retention_question_follows_the_new_policy(shell):
    assert "Lower the retention" not in shell.decline("topic alter T -c retention.ms=1d -c cleanup.policy=compact")
    shell.run("topic alter T -c cleanup.policy=compact --yes")
    assert "Lower the retention" not in shell.decline("topic alter T -c retention.ms=2d", code=0)
    for policy in ["-c cleanup.policy=delete", "-c cleanup.policy=compact,delete", "--reset cleanup.policy"]:
        assert "Lower the retention" in shell.decline(f"topic alter T -c retention.ms=1d {policy}")


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("secured"), 1) as servers:
        yield servers.start_secured()


def test_health_expands_the_home_directory(secured, tmp_path):
    (tmp_path / "node.toml").write_text(f'tls_dir = "~/certs/node-1"\nlisten = "{secured.addresses(GRPC)}"')
    subprocess.run([PROGRAM, "health", "--config", "node.toml"], cwd=tmp_path, env={"HOME": secured.home}, check=True, timeout=PATIENCE)


def framed(schema):
    """Returns the Avro string "hi" with the id of a schema."""
    return b"\0" + schema.to_bytes(4, "big") + b"\4hi"


def test_decode_prints_a_value_with_a_forbidden_schema_as_stored(secured):
    (secured.home / "text.avsc").write_text('"string"')
    schema = secured.json("schema register hidden-value text.avsc")["id"]
    secured.create_topic("shop")
    secured.create_user("shop")
    secured.run("user key create shop --out shop.key")
    assert secured.page(1, f"/schemas/ids/{schema}", token=secured.read("shop.key"))[0] == 403
    (secured.home / "framed").write_bytes((framed(schema) + b"\n") * 2)
    secured.run("produce shop --raw --file framed")
    assert secured.run("consume shop --decode").split() == ['"hi"'] * 2
    assert secured.run("consume shop --decode", password_login("shop")) == secured.run("consume shop")
    assert secured.printed.count("is unknown, hidden or unreadable") == 1


def test_decode_keeps_keys_that_only_look_framed(shell):
    schema = json.loads(shell.run("schema register T - --type avro --json", b'"string"'))["id"]
    # These are more unknown ids than the command looks up.
    keys = [bytes(8), *(framed(it) for it in range(64, 110)), framed(schema)]
    shell.run("produce T --raw -K :", b"".join(key + b":" + framed(schema) + b"\n" for key in keys))
    decoded = shell.records("--decode")
    assert shell.notes.count("printed as they are stored") == 1
    assert decoded[:-1] == [it | {"value": '"hi"'} for it in shell.records()[:-1]]
    assert decoded[-1]["key"] == '"hi"'
