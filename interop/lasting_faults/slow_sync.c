/* usage: slow_sync CONTROL COMMAND...
 *
 * Runs COMMAND in this process, and delays each of its calls of fsync and fdatasync by the number
 * of milliseconds that the symbolic link CONTROL points to, for as long as that link exists. Each
 * delayed call prints a line. A seccomp filter stops the calls, because a preloaded library would
 * miss those of Go programs. Other system calls run at their normal speed. Needs Linux 5.19.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

constexpr useconds_t POLL_MICROSECONDS = 10'000;

static const char *control;
static int listener;

[[noreturn]] static void fail(const char *what) {
  perror(what);
  exit(1);
}

static long delay_ms(void) {
  char text[32] = {0};
  return readlink(control, text, sizeof text - 1) < 0 ? 0 : atol(text);
}

static long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void release(struct seccomp_notif *call) {
  struct seccomp_notif_resp answer = {.id = call->id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
  /* This fails only if the caller was killed meanwhile. */
  ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
  free(call);
}

/* Each call has a thread, so that delays overlap as on a disk with a deep queue. */
static void *release_later(void *call) {
  dprintf(STDERR_FILENO, "slow_sync: delaying a sync\n");
  for (long began = now_ms(); now_ms() - began < delay_ms();) usleep(POLL_MICROSECONDS);
  release(call);
  return nullptr;
}

[[noreturn]] static void serve(void) {
  for (;;) {
    pthread_t thread;
    struct seccomp_notif *call = calloc(1, sizeof *call);
    if (!call) fail("calloc");
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, call) < 0) {
      if (errno != EINTR && errno != ENOENT) fail("receiving a call");
      free(call);
    } else if (!delay_ms()) {
      release(call);
    } else if (pthread_create(&thread, nullptr, release_later, call) || pthread_detach(thread)) {
      fail("starting a thread");
    }
  }
}

int main(int count, char **words) {
  if (count < 3) {
    fputs("usage: slow_sync CONTROL COMMAND...\n", stderr);
    return 2;
  }
  control = words[1];
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
  };
  struct sock_fprog filter = {.len = sizeof rules / sizeof *rules, .filter = rules};
  /* As with a real disk, only a fatal signal ends the wait. */
  int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) fail("prctl");
  listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
  if (listener < 0) fail("seccomp");
  pid_t parent = getpid();
  pid_t child = fork();
  if (child < 0) fail("fork");
  if (child == 0) {
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) || getppid() != parent) return 1;
    serve();
  }
  execvp(words[2], words + 2);
  fail(words[2]);
}
