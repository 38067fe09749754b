"""The common server. After twenty writes, it logs $LINE, and runs the Python code in $THEN."""
import os, sys, threading, time


def watch():
    while not os.path.exists("/data/log") or len(open("/data/log").readlines()) < 20:
        time.sleep(0.05)
    print(os.environ["LINE"], file=sys.stderr, flush=True)
    exec(os.environ["THEN"])


threading.Thread(target=watch).start()
import server
