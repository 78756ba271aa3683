// Preloaded into the server under Valgrind by scripts/speed-guard. SIGRTMIN stops the cores' clock for good, so that no
// periodic work is counted, however slow the host is. The standard library's clock, and so every timeout, runs on.
#include <signal.h>
#include <time.h>
#include <valgrind/valgrind.h>

static struct timespec stopped_at;
static _Atomic int is_stopped;

static void stop(int number) {
    (void)number;
    clock_gettime(CLOCK_BOOTTIME, &stopped_at);
    // Later than any reading that another thread takes meanwhile.
    stopped_at.tv_sec += 1;
    is_stopped = 1;
}

__attribute__((constructor)) static void install(void) {
    signal(SIGRTMIN, stop);
}

// Replaces `*clock_gettime_via_syscall*`, through which rustix reads the clock when Valgrind has hidden the vDSO.
int I_REPLACE_SONAME_FNNAME_ZZ(NONE, ZaclockZugettimeZuviaZusyscallZa)(clockid_t clock, struct timespec *now) {
    if (clock != CLOCK_BOOTTIME || !is_stopped) {
        return clock_gettime(clock, now);
    }
    *now = stopped_at;
    return 0;
}
