"""The spellings of a secret that sunder finds in the user's files, and the texts that it must leave alone. All are made up."""

from pathlib import Path

import pytest

from sunder.harness.common import masking
from sunder.harness.common.errors import describe_error
from sunder.harness.common.masking import MASK, mask
from sunder.harness.config.project.file import read_project

PLAIN, RANDOM = "ottercedarmango", "Zq7xK2mVp9Lw"

COMMANDS = r"""
db -password @
db --auth-token=@
mysql -uroot -p@
cqlsh -u a -p @
curl -u admin:@ http://localhost/
curl --user=admin:@
redis-cli -h db -a @ ping
sh -c 'PGPASSWORD=@ psql;true'
java -Dssl.keyStorePassword=@
db --set=password=@
db "host=db password='@' user=a"
db jdbc:sqlserver://db;user=sa;password=@;encrypt=true
db postgres://db/x?user=a&password=@&ssl=1
db amqp://guest:@%mq/
db me:@%tcp(db:3306)/x
curl -H 'Authorization: Basic @'
curl -H "X-Api-Key: @"
curl -d '{"password":"@"}'
psql -c "ALTER ROLE a PASSWORD '@'"
mysql -e "CREATE USER a IDENTIFIED BY '@'"
redis-cli ACL SETUSER app on >@ +all
"""
FILES = {
    "client.py": [
        'PASSWORD: str = "@"',
        'x = os.environ.get("DB_PASSWORD", "@")',
        'API_KEY = os.getenv("K") or "@"',
        'def dial(host, *, secret="@"): ...',
        'connect(password=b"@")',
        'LOGIN = "@"\nconnect(password=LOGIN)',
        'user, self.pwd = "a", "@"',
        'passwd: str = field(default="@")',
        'x = {"Authorization": "Token @"}',
        'headers["X-Api-Key"] = "@"',
        'get(url, auth=("a", "@"))',
        'link.login("a", "@")',
        'x = f"redis://a:@%{host}/0"',
        'run(node, "db", "--password", "@")',
    ],
    "main.go": ['const password string = "@"', 'pw := getenv("DB_PASSWORD", "@")', "Config{Token: `@`}"],
    "client.js": ["const x = process.env.DB_PASSWORD || '@'"],
    "a.yaml": [
        "password: >-\n  @",
        "a: &x @\npassword: *x",
        "environment: [DB_PASSWORD=@]",
        "env: [{name: DB_PASSWORD, value: @}]",
        "command: [db, --requirepass, @]",
        "a: ${DB_PASSWORD:-@}",
        "content: |\n  port 1\n  masterauth @",
        "a: 1\n# password: @",
    ],
    "db.ini": ["[client]\npassword = @ ; note"],
    "db.toml.in": ["port = $PORT\nrpc_secret = '@'", "[a]\nsecret = '''@'''"],
    "db.json": ['{"users": [{"pass": "@"}]}', '{"port": $PORT, "pass": "@"}'],
    "db.xml": [
        "<a><name>db.password</name><value>@</value></a>",
        '<a password="@"/>',
        "<db-password>@</db-password>",
    ],
    "db.conf": ["requirepass @", "port 1\n<password>@</password>", '[{default_pass, <<"@">>}].'],
    ".env": ["\ufeffexport A_TOKEN='@'  # a comment\r\n"],
    "db_password": ["@\n"],
}
SPELLINGS = [(name, text) for name, texts in FILES.items() for text in texts]
SPELLINGS += [("start.sh", line) for line in COMMANDS.strip().splitlines()]


@pytest.mark.parametrize(("name", "text"), SPELLINGS)
def test_a_name_or_a_syntax_gives_a_secret_away(name, text):
    masking.add_file(Path(name), text.replace("@", PLAIN).replace("%", "@"))
    assert mask(f"I got {PLAIN}.") == f"I got {MASK}."


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("client.py", 'CAUSALITY_TOKEN = "X-Causality-Token"'),
        ("client.py", 'TOKEN = "Vector-Clock"\nsend(headers={TOKEN: context})'),
        ("client.py", 'token = ring.first\nlogin(password=password, url=f"redis://me:{password}@db")'),
        ("client.py", 'raise Failed("token expired"); token = reply.get("next")'),
        ("client.py", 'FIELDS = ("token", "vector_clock")'),
        ("main.go", 'token := reply.Header.Get("Etag")'),
        ("start.sh", "mkdir -p workspace; db -p 8000 -u me --password $PASSWORD --tokens 256"),
        ("a.yaml", "image: db:1@sha256:ab\nuser: 1000:1000\nsecrets: [licence]\nPASSWORD_FILE: /run/db"),
    ],
)
def test_these_files_have_no_secret(name, text):
    assert masking.find_in_file(name, text) == []


@pytest.mark.parametrize(
    ("name", "text"), [("client.py", 'MOTD = "@"'), ("a.yaml", "command: db --motd=@"), ("db.conf", "a b @;")]
)
def test_a_random_word_is_masked_under_any_name_but_no_replay_asks_for_it(name, text):
    masking.add_file(Path(name), text.replace("@", RANDOM))
    assert mask(f"I got {RANDOM}.") == f"I got {MASK}."
    assert not masking.has_secret("MOTD", RANDOM)


def test_an_identifier_stays_readable():
    masking.add_file(Path("db.conf"), f"cluster_id = {RANDOM}1\nschema_sha256 = {RANDOM}2\nmotd = {RANDOM}3")
    assert mask(f"{RANDOM}1 {RANDOM}2 {RANDOM}3") == f"{RANDOM}1 {RANDOM}2 {MASK}"


def test_a_random_word_that_the_run_needs_is_spared():
    masking.add_file(Path("a.py"), f'KEYS = ["{RANDOM}1", "{RANDOM}2", "{RANDOM}3"]; COMMIT = "5e59ee8b1f4f"')
    masking.spare([f"{RANDOM}2"])
    invoked = f'{{"process":0,"type":"invoke","f":"read","key":"{RANDOM}1"}}\n'.encode()
    assert masking.mask_history(invoked) == invoked
    assert mask(f"{RANDOM}1 {RANDOM}2 {RANDOM}3 5e59ee8b1f4f") == f"{RANDOM}1 {RANDOM}2 {MASK} 5e59ee8b1f4f"


def test_a_saved_traceback_has_no_source_lines():
    try:
        try:
            int("ottercedarmango"[:0])
        except ValueError as problem:
            raise ExceptionGroup("all", [problem]) from problem
    except ExceptionGroup as group:
        text = describe_error(group)
    assert "test_a_saved_traceback_has_no_source_lines" in text and "invalid literal" in text
    assert PLAIN not in text


@pytest.mark.parametrize(
    "source", ["sunder-client/main.go", "cmd/kv-client/main.go", "bin/kv.c", "settings.tmpl"]
)
def test_a_project_leads_to_its_templates_and_the_code_of_its_client(tmp_path, source):
    (tmp_path / source).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / source).write_text(f'password = "{PLAIN}"')
    keys = "name: kv\nclient: bin/kv\nbuild: go build ./cmd/kv-client\ntemplates: [settings.tmpl]\n"
    (tmp_path / "sunder.yaml").write_text(keys)
    read_project(tmp_path / "sunder.yaml")
    assert mask(PLAIN) == MASK
