// Repeats one pipeline of Redis commands on several loopback connections, and prints the counts as JSON:
//
//   resp_load PORT CLIENTS SECONDS COMMANDS REQUEST
//
// REQUEST is the RESP encoding of COMMANDS commands. Each `#` in it becomes a new random digit. A client sends
// its next request when it has all replies. The values in the replies must not contain line breaks.
#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { CLIENTS_MAX = 1024, BUFFER_BYTES = 16384, REQUEST_BYTES = 131072, SILENCE_MAX_MS = 60000 };

struct client {
    int socket;
    long missing_lines;
    size_t buffered;
    double sent_at;
    char buffer[BUFFER_BYTES];
};

static long errors;
static uint64_t random_state;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static char random_digit(void) {
    random_state = random_state * 6364136223846793005ULL + 1442695040888963407ULL;
    return '0' + ((random_state >> 32) * 10 >> 32);
}

static void send_request(struct client *client, const char *pattern, int commands) {
    char request[REQUEST_BYTES];
    ssize_t length = 0;
    for (; *pattern; pattern++) request[length++] = *pattern == '#' ? random_digit() : *pattern;
    client->missing_lines = commands;
    client->sent_at = now();
    if (write(client->socket, request, length) != length) err(1, "write");
}

static void receive_replies(struct client *client) {
    ssize_t length = read(client->socket, client->buffer + client->buffered, BUFFER_BYTES - client->buffered);
    if (length <= 0) errx(1, "the connection was closed");
    char *line = client->buffer, *end = line + client->buffered + length;
    for (char *newline; (newline = memchr(line, '\n', end - line)); line = newline + 1) {
        client->missing_lines--;
        if (line[0] == '$' && line[1] != '-') client->missing_lines++;
        if (line[0] == '*' && line[1] != '-') client->missing_lines += atol(line + 1);
        // A null array is the reply to an aborted transaction.
        int has_failed = line[0] == '-' || (line[0] == '*' && line[1] == '-');
        if (has_failed && errors++ == 0) warnx("%.*s", (int)(newline - line - 1), line);
    }
    client->buffered = end - line;
    memmove(client->buffer, line, client->buffered);
}

int main(int count, char **arguments) {
    if (count != 6) errx(2, "usage: resp_load PORT CLIENTS SECONDS COMMANDS REQUEST");
    int active = atoi(arguments[2]), commands = atoi(arguments[4]), poller = epoll_create1(0), yes = 1;
    const char *pattern = arguments[5];
    if (active > CLIENTS_MAX || strlen(pattern) > REQUEST_BYTES) errx(2, "too many clients or bytes");
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(atoi(arguments[1])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    static struct client clients[CLIENTS_MAX];
    for (struct client *client = clients; client < clients + active; client++) {
        client->socket = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(client->socket, (struct sockaddr *)&address, sizeof address)) err(1, "connect");
        setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
        struct epoll_event event = {EPOLLIN, {.ptr = client}};
        if (epoll_ctl(poller, EPOLL_CTL_ADD, client->socket, &event)) err(1, "epoll_ctl");
    }

    double began = now(), until = began + atof(arguments[3]), longest = 0;
    long requests = 0;
    random_state = began * 1e9;
    for (int number = 0; number < active; number++) send_request(&clients[number], pattern, commands);
    while (active > 0) {
        struct epoll_event events[CLIENTS_MAX];
        int ready = epoll_wait(poller, events, CLIENTS_MAX, SILENCE_MAX_MS);
        if (ready == 0) errx(1, "%d clients get no reply", active);
        for (int number = 0; number < ready; number++) {
            struct client *client = events[number].data.ptr;
            receive_replies(client);
            if (client->missing_lines > 0) continue;
            double time = now();
            requests++;
            if (time - client->sent_at > longest) longest = time - client->sent_at;
            if (time < until) send_request(client, pattern, commands);
            else active--;
        }
    }
    printf("{\"requests\": %ld, \"seconds\": %f, \"errors\": %ld, \"longest_s\": %f}\n", requests, now() - began,
           errors, longest);
}
