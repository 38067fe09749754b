"""Adds to counters with MySQL, in the way that many applications do: reads a number, then writes the sum."""

import pymysql

import sunder


class MySQL(sunder.Database):
    packages = ("libaio1", "libnuma1")
    port = 3306

    def command(self, node, nodes):
        return f"""options="--no-defaults --user=root --datadir={self.data}/db --socket=/tmp/mysql.sock --mysqlx=OFF --skip-name-resolve"
            [ -e {self.data}/db ] || mysqld $options --initialize-insecure
            echo "CREATE USER app; GRANT ALL ON *.* TO app;" >{self.data}/users.sql
            exec mysqld $options --port={node.port} --init-file={self.data}/users.sql"""

    def set_up(self, cluster):
        cluster.connect().ask("CREATE DATABASE IF NOT EXISTS app")
        cluster.connect().ask("CREATE TABLE IF NOT EXISTS app.sums (k VARCHAR(99) PRIMARY KEY, v BIGINT)")


class Client(sunder.Client):
    isolation = sunder.option("isolation level", "repeatable-read", "serializable")

    def open(self, node):
        self.db = pymysql.connect(host=node.address, port=node.port, user="app", autocommit=True)
        self.ask(f"SET SESSION TRANSACTION ISOLATION LEVEL {self.isolation.replace('-', ' ')}")

    def ask(self, statement, *values):
        with self.db.cursor() as cursor:
            cursor.execute(statement, values or None)
            return cursor.fetchall()

    def add(self, key, amount):
        self.db.begin()
        self.ask("REPLACE app.sums VALUES (%s, %s)", key, self.read(key) + amount)
        self.db.commit()

    def read(self, key):
        return sum(v for [v] in self.ask("SELECT v FROM app.sums WHERE k = %s", key))
