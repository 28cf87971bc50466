// Runs a command whose every `pread` takes a millisecond longer, as on a cloud volume:
//
//   slow_reads COMMAND [ARGUMENT]...
//
// The delay also applies to the command's children, and to static programs. It needs Linux 5.8. A background
// process causes the delays, and ends when the last child has ended.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <sched.h>
#include <time.h>
#include <unistd.h>

enum { DELAY_NS = 1000000, WAITING_MAX = 4096, LISTENER = 100 };

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

// Lets each reported call continue after the delay.
static void delay_calls(void) {
    static struct { uint64_t id; int64_t due_ns; } waiting[WAITING_MAX];
    unsigned first = 0, end = 0;
    for (;;) {
        int64_t left_ns = 0;
        while (first != end && (left_ns = waiting[first % WAITING_MAX].due_ns - now_ns()) <= 0) {
            struct seccomp_notif_resp reply = {waiting[first++ % WAITING_MAX].id, 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(LISTENER, SECCOMP_IOCTL_NOTIF_SEND, &reply);
        }
        struct pollfd listener = {LISTENER, end - first < WAITING_MAX ? POLLIN : 0, 0};
        ppoll(&listener, 1, first == end ? NULL : &(struct timespec){0, left_ns}, NULL);
        if (listener.revents & (POLLHUP | POLLNVAL)) return;
        struct seccomp_notif call = {0};
        if (listener.revents & POLLIN && ioctl(LISTENER, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            waiting[end % WAITING_MAX].id = call.id;
            waiting[end++ % WAITING_MAX].due_ns = now_ns() + DELAY_NS;
        }
    }
}

static void run_filtered(char **command) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pread64, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    if (listener < 0 || dup3(listener, LISTENER, O_CLOEXEC) < 0) err(1, "cannot install the filter");
    execvp(command[0], command);
    err(1, "cannot run %s", command[0]);
}

int main(int count, char **arguments) {
    if (count < 2) errx(2, "usage: slow_reads COMMAND [ARGUMENT]...");
    // The child shares its descriptors until it runs the command, so this process gets the listener.
    pid_t child = syscall(SYS_clone, CLONE_FILES | CLONE_VFORK | SIGCHLD, 0, 0, 0, 0);
    if (child < 0) err(1, "cannot start a process");
    if (child == 0) run_filtered(arguments + 1);
    if (fork() == 0) {
        if (daemon(0, 0) == 0) delay_calls();
        return 0;
    }
    int status;
    return waitpid(child, &status, 0) == child && WIFEXITED(status) ? WEXITSTATUS(status) : 1;
}
