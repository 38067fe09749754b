"""Shows bugs of SeaweedFS without sunder: `python seaweedfs_alone.py FOLDER [TEST...]`, where FOLDER contains `weed`.

Starts one server on this machine, without any fault. In most tests, two clients use the same object at the same time.
The script repeats this with new objects, and counts the results. `WRONG` marks those that S3 forbids.
"""

import collections
import functools
import json
import random
import re
import subprocess
import sys
import tempfile
import threading
import time

import requests

ROUNDS = 100
URL = "http://127.0.0.1:18333"
TAGS = "<Tagging><TagSet><Tag><Key>scanned</Key><Value>yes</Value></Tag></TagSet></Tagging>"
HOLD = "<LegalHold><Status>ON</Status></LegalHold>"
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
ANONYMOUS = {"identities": [{"name": "anonymous", "actions": ["Admin", "Read", "Write", "List", "Tagging"]}]}
folder = tempfile.mkdtemp(prefix="seaweedfs-")
servers = []
call = functools.partial  # a request that is sent later


def start():
    with open(f"{folder}/s3.json", "w") as file:
        json.dump(ANONYMOUS, file)
    ports = "-master.port=19333 -volume.port=18080 -filer.port=18888 -s3.port=18333"
    command = f"{sys.argv[1]}/weed server -dir={folder} -ip=127.0.0.1 {ports} -filer -s3 -s3.config={folder}/s3.json"
    with open(f"{folder}/log", "a") as log:
        arguments = [*command.split(), "-volume.max=100", "-master.telemetry=false"]
        servers.append(subprocess.Popen(arguments, stdout=log, stderr=log))
    for _ in range(600):
        try:
            if requests.get(URL, timeout=1).ok and requests.put(f"{URL}/ready/key", data="x", timeout=9).ok:
                return
            requests.put(f"{URL}/ready", timeout=9)
        except requests.RequestException:
            pass
        time.sleep(0.1)
    sys.exit(f"the server is not ready, see {folder}/log")


class Bucket:
    def __init__(self, name, versions=False, lock=False):
        self.url, self.http = f"{URL}/{name}", requests.Session()
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if lock else {}
        self.ask("PUT", "", headers=headers).raise_for_status()
        if versions:
            self.ask("PUT", "?versioning", data=VERSIONING).raise_for_status()
        self.put("first", "x")  # creates the volumes

    def ask(self, method, path, **options):
        return self.http.request(method, f"{self.url}/{path}", timeout=60, **options)

    def put(self, key, text, **headers):
        return self.ask("PUT", key, data=text, headers={k.replace("_", "-"): v for k, v in headers.items()})

    def read(self, key):
        answer = self.ask("GET", key)
        return answer.text if answer.ok else answer.status_code


def together(*calls):
    """Runs the functions at almost the same time, and returns their results."""
    results = [None] * len(calls)

    def run(number):
        time.sleep(random.random() * 0.006)
        results[number] = calls[number]()

    threads = [threading.Thread(target=run, args=(number,)) for number in range(len(calls))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return results


def report(title, results, wrong):
    print(title)
    for result, count in collections.Counter(results).most_common():
        print(f"  {count:4} x {result}{'   WRONG' if wrong(result) else ''}")


def pages():
    """A list of a versioned bucket leaves out an object at the end of a page."""
    bucket = Bucket("pages", versions=True)
    for key in ("report", "report.pdf"):
        bucket.put(key, "x").raise_for_status()
    found, token = [], ""
    while token is not None:
        page = bucket.ask("GET", f"?list-type=2&max-keys=1{token}").text
        found += re.findall("<Key>(.*?)</Key>", page)
        more = re.search("<NextContinuationToken>(.*?)<", page)
        token = f"&continuation-token={more[1]}" if more else None
    print(f"pages: {found}{'' if 'report' in found else '   WRONG: no report'}")


def put():
    """A writes `new` if the object is still `old`. At the same time, B writes `other`."""
    bucket, results = Bucket("put", versions=True), []
    for number in range(ROUNDS):
        tag = bucket.put(f"k{number}", "old").headers["ETag"]
        a, b = together(
            call(bucket.put, f"k{number}", "new", If_Match=tag), call(bucket.put, f"k{number}", "other")
        )
        results.append((a.status_code, b.status_code, bucket.read(f"k{number}")))
    report("put: new if old, other, then read", results, lambda result: result == (200, 200, "new"))


def delete():
    """A deletes the object if it is still `old`. At the same time, B writes `other`."""
    bucket, results = Bucket("delete", versions=True), []
    for number in range(ROUNDS):
        tag = bucket.put(f"k{number}", "old").headers["ETag"]
        a, b = together(
            call(bucket.ask, "DELETE", f"k{number}", headers={"If-Match": tag}),
            call(bucket.put, f"k{number}", "other"),
        )
        results.append((a.status_code, b.status_code, bucket.read(f"k{number}")))
    report("delete: delete if old, other, then read", results, lambda result: result == (204, 200, 404))


def batch():
    """The same with `DeleteObjects`, in a bucket without versions. So `other` is lost."""
    bucket, results = Bucket("batch"), []
    for number in range(ROUNDS):
        tag = bucket.put(f"k{number}", "old").headers["ETag"]
        body = f"<Delete><Object><Key>k{number}</Key><ETag>{tag}</ETag></Object></Delete>"
        a, b = together(
            call(bucket.ask, "POST", "?delete", data=body), call(bucket.put, f"k{number}", "other")
        )
        answer = "deleted" if "<Deleted>" in a.text else "refused"
        results.append((answer, b.status_code, bucket.read(f"k{number}")))
    report("batch: delete if old, other, then read", results, lambda result: result == ("deleted", 200, 404))


def create():
    """A and B create the same object with `If-None-Match: *`. A uses a multipart upload."""
    bucket, results = Bucket("create", versions=True), []
    for number in range(ROUNDS):
        upload = re.search("<UploadId>(.*?)<", bucket.ask("POST", f"k{number}?uploads").text)[1]
        tag = bucket.ask("PUT", f"k{number}?partNumber=1&uploadId={upload}", data="a").headers["ETag"]
        part = f"<Part><PartNumber>1</PartNumber><ETag>{tag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        condition = {"If-None-Match": "*"}
        a, b = together(
            call(bucket.ask, "POST", f"k{number}?uploadId={upload}", data=body, headers=condition),
            call(bucket.put, f"k{number}", "b", If_None_Match="*"),
        )
        results.append(("refused" if "<Error>" in a.text else "created", b.status_code))
    report("create: a, b", results, lambda result: result == ("created", 200))


def hold():
    """A sets a legal hold. At the same time, B writes a new version or tags. Then C deletes the version with the hold."""
    bucket = Bucket("hold", lock=True)
    changes = {
        "a new version": lambda key, version: bucket.put(key, "new"),
        "tags": lambda key, version: bucket.ask("PUT", f"{key}?tagging&versionId={version}", data=TAGS),
    }
    for title, change in changes.items():
        results = []
        for number in range(5 * ROUNDS if title == "a new version" else ROUNDS):  # the first is rare
            key = f"{title.split()[-1]}{number}"
            version = bucket.put(key, "old").headers["x-amz-version-id"]
            a, b = together(
                call(bucket.ask, "PUT", f"{key}?legal-hold&versionId={version}", data=HOLD),
                call(change, key, version),
            )
            c = bucket.ask("DELETE", f"{key}?versionId={version}")
            results.append((a.status_code, b.status_code, c.status_code))
        report(f"hold: hold, {title}, then delete", results, lambda result: result == (200, 200, 204))


def tags():
    """A replaces the object. At the same time, B tags it. Later, the server frees the space of deleted data."""
    bucket, results = Bucket("tags"), []
    for number in range(3 * ROUNDS):
        bucket.put(f"k{number}", "old").raise_for_status()
        a, b = together(
            call(bucket.put, f"k{number}", "new"),
            call(bucket.ask, "PUT", f"k{number}?tagging", data=TAGS),
        )
        results.append((a.status_code, b.status_code, bucket.read(f"k{number}")))
    report("tags: new, tags, then read", results, lambda result: result[2] != "new")
    read = [result[2] for result in results]
    if "old" not in read:
        return
    time.sleep(5)
    requests.get("http://127.0.0.1:19333/vol/vacuum?garbageThreshold=0.001", timeout=60).raise_for_status()
    time.sleep(5)
    servers[-1].kill()  # because it caches data
    servers[-1].wait()
    start()
    for text in ("new", "old"):
        try:
            print(f"tags: after the vacuum, {text!r} is {bucket.read(f'k{read.index(text)}')!r}")
        except requests.RequestException as error:
            print(f"tags: after the vacuum, {text!r} is {type(error).__name__}")


try:
    start()
    for test in sys.argv[2:] or ["pages", "put", "delete", "batch", "create", "hold", "tags"]:
        globals()[test]()
finally:
    for server in servers:
        server.kill()
