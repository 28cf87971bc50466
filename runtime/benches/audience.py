"""Prints how many messages a second reach all of 1,000 subscribers, 64 at a time: audience.py PORT"""
import socket
import sys
import time

SUBSCRIBERS, AT_ONCE, ROUNDS = 1000, 64, 50
CONFIRMED = b"*3\r\n$9\r\nsubscribe\r\n$3\r\nall\r\n:1\r\n"
MESSAGES = b"*3\r\n$7\r\nmessage\r\n$3\r\nall\r\n$4\r\nnews\r\n" * AT_ONCE

publisher, *audience = (socket.create_connection(("127.0.0.1", int(sys.argv[1]))) for _ in range(SUBSCRIBERS + 1))
for subscriber in audience:
    subscriber.sendall(b"subscribe all\r\n")
    assert subscriber.recv(len(CONFIRMED), socket.MSG_WAITALL) == CONFIRMED
began = time.monotonic()
for _ in range(ROUNDS):
    publisher.sendall(b"publish all news\r\n" * AT_ONCE)
    assert all(subscriber.recv(len(MESSAGES), socket.MSG_WAITALL) == MESSAGES for subscriber in audience)
print(round(AT_ONCE * ROUNDS / (time.monotonic() - began)))
