"""What counts as a secret, and how it is masked. All secrets here are made up."""

import html
import json
import shlex
from urllib.parse import quote, quote_plus

import msgspec
import pytest

from sunder.harness.common import masking, secret_hashes, secret_names
from sunder.harness.common.masking import MASK, mask
from sunder.history.limits import short


@pytest.mark.parametrize(
    "assignment",
    """password=1 PGPASSWORD=postgres MYSQL_PWD=x db-pass=x requirepass=x api_token=abc authToken=abc TOKEN_2=abc
    AWS_SECRET_ACCESS_KEY=abc apikey=abc SECRET_KEY_BASE=9f8e7d6c5b STRIPE_KEY=sk_live_4eC39HqLy
    RABBITMQ_ERLANG_COOKIE=x7Kq92mPz4 DB_PASSWORD_PROD=t0ps3cret secret=/Zk83+hf9aQ2 REDISCLI_AUTH=horse
    BACKEND_TOKEN=abc MONITORING_TOKEN=abc statuspageToken=abc INITIAL_TOKEN=x7Kq92mPz4 repair_pass=x7Kq92mPz4""".split(),  # noqa: SIM905
)
def test_these_are_secrets(assignment):
    assert secret_names.is_secret(*assignment.split("="))


@pytest.mark.parametrize(
    "assignment",
    """keys=many key_count=12 tokens=256 num_tokens=16 token=256 initial_token=-9223372036854775808,3074457345618258602
    api_token=none password= auth=true auth=scram-sha-256 sort_key=created_at key=users bypass=cache compass=north
    PASSWORD_FILE=/run/secrets/db TOKEN_TTL=30s password_encryption=scram-sha-256 PWD=/home/me/db
    fencing_token=monotonic_counter gc_pass=incremental2
    partition_key=customer_id_2024 secret_backend=vault-kv2-engine OLDPWD=/gone/Folder
    tls_key=/etc/certs/node1.key private_key=certs/node1.pem tokenizer=standard AWS_ACCESS_KEY_ID=minio1admin""".split(),  # noqa: SIM905
)
def test_these_are_ordinary(assignment):
    assert not secret_names.is_secret(*assignment.split("="))


def test_a_file_gives_its_secrets_and_nothing_else():
    text = (
        "\ufeffA_TOKEN=one  # a comment\r\n"
        "export B_TOKEN='t w o'\r\n"
        'C_TOKEN="th\\"ree"\n'
        "  - D_PASSWORD=four\n"
        "    E_PASSWORD: ${F_PASSWORD:-five}\n"
        "requirepass six\n"
        "url: postgres://me:sev%40en@db/x?password=eight&mode=fast\n"
        "command: G_TOKEN=$API_TOKEN db --password nine --tokens 256\n"
        "secrets: [db]\nMODE=fast\nH_PASSWORD=\nthe password is not here\n"
    )
    found = {value for _, value in masking.find_in_file("a.conf", text)}
    assert found == {"one", "t w o", 'th"ree', "four", "five", "six", "sev@en", "sev%40en", "eight", "nine"}


QUOTINGS = [
    str,
    lambda text: json.dumps(text)[1:-1],
    lambda text: msgspec.json.encode(text).decode()[1:-1],
    lambda text: repr(text)[1:-1],
    lambda text: repr(text.encode())[2:-1],
    html.escape,
    shlex.quote,
    quote,
    quote_plus,
]


@pytest.mark.parametrize(
    "secret", ["swordfish", "zq1'zq2\"zq3\\zq4 <zq5>&zq6$üzq7/", "!zq1*zq2\\", "zq1\tzq2+zq3=="]
)
def test_a_secret_is_masked_however_it_is_quoted_and_json_stays_valid(secret):
    masking.add([("token", secret)])
    for first in QUOTINGS:
        for second in QUOTINGS[:6]:
            said = json.loads(mask(json.dumps(f"a {second(first(secret))} z")))
            assert MASK in said and "zq" not in said and "sword" not in said, said


@pytest.mark.parametrize("value", ["1", "postgres", "linearizable", "12345678", "mynode"])
def test_a_common_value_is_masked_only_after_its_name(value):
    masking.add_public(["mynode1"])
    masking.add([("DB_PASSWORD", value)])
    ordinary = f'{{"password": {value}, "v": "{value}"}} /var/{value}/x user={value} password={value}0 db://{value}@h'
    assert mask(ordinary) == ordinary
    named = 'DB_PASSWORD={0} --db-password {0} "db_password": "{0}" postgres://u:{0}@h'
    assert mask(named.format(value)) == named.format(MASK)
    assert masking.mask_data([("DB_PASSWORD", value), ("user", value)]) == [
        ("DB_PASSWORD", MASK),
        ("user", value),
    ]


def test_the_parts_of_a_long_secret_are_masked():
    token, key = (
        "".join(f"zq{i}" for i in range(99)),
        "-----BEGIN KEY-----\nzq01234567890123456\nzq1234567890123456\n",
    )
    masking.add([("token", token), ("key", key)])
    assert mask(short(f"bad {token}!", 60)) == f"bad {MASK} ... {MASK}!"
    assert mask(json.dumps(token[:50])) == f'"{MASK}"'
    assert mask("n1: zq1234567890123456") == f"n1: {MASK}"


def test_binary_content_keeps_its_offsets_and_can_be_restored():
    masking.add([("a_token", "zq1-zq1-zq1"), ("b_token", "zq2-zq2-zq2"), ("password", "abc")])
    content = msgspec.msgpack.encode([b"\0zq1-zq1-zq1\xff", "zq2-zq2-zq2", b"password=abc abc"])
    masked = masking.mask_binary(content)
    assert b"zq" not in masked and masked.count(b"abc") == 1 and len(masked) == len(content)
    assert masking.unmask_binary(masked) == content


def test_the_choices_of_an_option_are_never_masked():
    masking.add_choices(["keyring-v2"])
    masking.add_variables({"SECRET": "keyring-v2"})
    assert masking.mask_data({"SECRET": "keyring-v2"}) == {"SECRET": "keyring-v2"}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("prod.env", "\ufeffDB_PASSWORD=%s\r\nNODES=%d\r\n"),
        ("sunder.yaml", "options: {api_token: %s, tokens: %d}\n"),
        ("compose.yml", "url: redis://me:%s@db:%d\n"),
        ("db.json", '{"password":"%s","port":%d}'),
        ("client.py", "connect(password='%s')\ntoken = ring[%d]\n"),
    ],
)
def test_a_hash_covers_all_of_a_file_but_its_secrets(name, text):
    first, rotated, changed = (
        secret_hashes.blank(name, (text % each).encode()) for each in (("a", 1), ("zq1", 1), ("a", 2))
    )
    assert first == rotated == (text % (MASK, 1)).encode() != changed
