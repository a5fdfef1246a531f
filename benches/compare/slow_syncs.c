// Runs a command as if on a disk whose syncs take longer: slow_syncs MILLISECONDS COMMAND...
//
// Each fsync and fdatasync of the command and its children waits for that time, and then goes to the real disk. Any number of them
// wait side by side, as on a network volume that has requests to spare. A seccomp filter catches the calls, since neither a JVM
// nor a Rust program has to make them through the C library.

#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

// More than the threads of all brokers together.
#define WAITING_MAX 4096

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static int catch_syncs(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof *steps, .filter = steps};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
}

int main(int argc, char **argv) {
    if (argc < 3) return fputs("usage: slow_syncs MILLISECONDS COMMAND...\n", stderr), 2;
    int64_t delay_ns = atof(argv[1]) * 1e6;
    int calls = catch_syncs();
    if (calls < 0) return perror("slow_syncs: seccomp"), 1;
    pid_t child = fork();
    if (child == 0) return execvp(argv[2], argv + 2), perror(argv[2]), 127;

    static struct { uint64_t id; int64_t due_ns; } waiting[WAITING_MAX];
    size_t first = 0, end = 0;
    struct pollfd watched[] = {{.fd = calls, .events = POLLIN}, {.fd = syscall(SYS_pidfd_open, child, 0), .events = POLLIN}};
    while (!watched[1].revents) {
        for (; first < end && waiting[first % WAITING_MAX].due_ns <= now_ns(); first++) {
            struct seccomp_notif_resp go_on = {.id = waiting[first % WAITING_MAX].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(calls, SECCOMP_IOCTL_NOTIF_SEND, &go_on);
        }
        int64_t left_ns = first < end ? waiting[first % WAITING_MAX].due_ns - now_ns() : 1000000000;
        if (left_ns < 0) left_ns = 0;
        ppoll(watched, 2, &(struct timespec){.tv_sec = left_ns / 1000000000, .tv_nsec = left_ns % 1000000000}, NULL);
        struct seccomp_notif call = {};
        if (watched[0].revents & POLLIN && ioctl(calls, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            waiting[end % WAITING_MAX].id = call.id;
            waiting[end++ % WAITING_MAX].due_ns = now_ns() + delay_ns;
        }
    }
    int status;
    waitpid(child, &status, 0);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 1;
}
