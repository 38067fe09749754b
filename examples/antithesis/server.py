"""Stores numbers in a file. A request is one line: a number to add, or nothing. The answer lists all numbers."""

import os
import socketserver

with open("/numbers", "a+") as file:
    file.seek(0)
    numbers = file.read().split()

    class Handler(socketserver.StreamRequestHandler):
        timeout = 1

        def handle(self):
            try:
                if number := self.rfile.readline().decode().strip():
                    numbers.append(number)
                    file.write(f"{number}\n")
                    if not os.environ["BUG"]:  # the planted bug leaves the number in a buffer
                        file.flush()
                self.wfile.write(f"{' '.join(numbers)}\n".encode())
            except OSError:  # the client has given up
                pass

    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer(("", 7000), Handler).serve_forever()
