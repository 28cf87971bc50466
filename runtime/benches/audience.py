"""Prints how many messages a second reach all of 1,000 subscribers, from 64 publishers: audience.py PORT"""
import socket
import sys
import time

SUBSCRIBERS, AT_ONCE, ROUNDS = 1000, 64, 50
CONFIRMED = b"*3\r\n$9\r\nsubscribe\r\n$3\r\nall\r\n:1\r\n"
MESSAGES = b"*3\r\n$7\r\nmessage\r\n$3\r\nall\r\n$4\r\nnews\r\n" * AT_ONCE

connections = [socket.create_connection(("127.0.0.1", int(sys.argv[1]))) for _ in range(AT_ONCE + SUBSCRIBERS)]
publishers, audience = connections[:AT_ONCE], connections[AT_ONCE:]
for subscriber in audience:
    subscriber.sendall(b"subscribe all\r\n")
    assert subscriber.recv(len(CONFIRMED), socket.MSG_WAITALL) == CONFIRMED
began = time.monotonic()
for _ in range(ROUNDS):
    for publisher in publishers:
        publisher.sendall(b"publish all news\r\n")
    assert all(subscriber.recv(len(MESSAGES), socket.MSG_WAITALL) == MESSAGES for subscriber in audience)
print(round(AT_ONCE * ROUNDS / (time.monotonic() - began)))
