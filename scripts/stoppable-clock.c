// Preloaded into the server under Valgrind by scripts/speed-guard. SIGRTMIN stops the cores' clock and the admin thread
// for good, so that no periodic work is counted, however slow the host is. Each SIGRTMIN + 1 then advances that clock by
// a millisecond. The standard library's clock, and so every timeout, runs on.
#define _GNU_SOURCE
#include <signal.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/valgrind.h>

static _Atomic long stopped_at_ms;

static void stop(int number) {
    (void)number;
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    // Later than any reading that another thread takes meanwhile, and than any core's next periodic work.
    stopped_at_ms = (now.tv_sec + 3) * 1000;
    // The kernel gives a signal for the process to its main thread, which is the admin thread.
    while (getpid() == gettid()) {
        pause();
    }
}

static void step(int number) {
    (void)number;
    stopped_at_ms += 1;
}

__attribute__((constructor)) static void install(void) {
    signal(SIGRTMIN, stop);
    signal(SIGRTMIN + 1, step);
}

// Replaces `*clock_gettime_via_syscall*`, through which rustix reads the clock when Valgrind has hidden the vDSO.
int I_REPLACE_SONAME_FNNAME_ZZ(NONE, ZaclockZugettimeZuviaZusyscallZa)(clockid_t clock, struct timespec *now) {
    long ms = stopped_at_ms;
    if (clock != CLOCK_BOOTTIME || !ms) {
        return clock_gettime(clock, now);
    }
    *now = (struct timespec){ms / 1000, ms % 1000 * 1000000};
    return 0;
}
