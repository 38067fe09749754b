"""Books a room with PostgreSQL: a transaction inserts a booking if there is none. A second transaction confirms it."""

import contextlib
import time

import psycopg
from psycopg.errors import SerializationFailure

import sunder


class Postgres(sunder.Database):
    packages = ("postgresql",)
    port = 5432

    def command(self, node, nodes):
        return f"""chown postgres {self.data}
            run() {{ setpriv --reuid postgres --clear-groups "$@"; }}
            PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
            [ -e {self.data}/db ] || run initdb --auth trust --encoding UTF8 {self.data}/db
            echo host all all all trust >>{self.data}/db/pg_hba.conf
            run postgres -D {self.data}/db -h 0.0.0.0 -p {node.port} -k /tmp"""

    def set_up(self, cluster):
        cluster.connect().db.execute(
            "CREATE TABLE IF NOT EXISTS bookings (room text, guest text, confirmed bool, PRIMARY KEY (room, guest))"
        )


class Client(sunder.Client):
    definite = (SerializationFailure,)

    def open(self, node):
        self.db = psycopg.connect(host=node.address, port=node.port, user="postgres", autocommit=True)
        self.db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE

    def insert(self, room, guest):
        with self.db.transaction():
            self.db.execute("SELECT 1 FROM bookings LIMIT 0")  # takes the transaction's snapshot of the data
            time.sleep(self.hold_seconds)
            if self.read(room):
                return False
            self.db.execute("INSERT INTO bookings VALUES (%s, %s, false)", (room, guest))
        with contextlib.suppress(SerializationFailure):  # the booking has succeeded even if this fails
            self.db.execute(
                "UPDATE bookings SET confirmed = true WHERE room = %s AND guest = %s", (room, guest)
            )
        return True

    def read(self, room):
        found = self.db.execute("SELECT guest FROM bookings WHERE room = %s", (room,)).fetchall()
        return "".join(sorted(guest for [guest] in found)) or None
