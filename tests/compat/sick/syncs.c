// A preloaded library that delays a process's syncs.
//
// SYNC_DELAY_FILE names a file whose length is the delay in milliseconds. A waiting sync reads it
// again and again, so emptying the file ends the wait.
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

constexpr int STEP_MS = 100;

static int sync_late(long call, int fd) {
    const char *path = getenv("SYNC_DELAY_FILE");
    struct stat delay;
    for (off_t waited = 0; path && stat(path, &delay) == 0 && waited < delay.st_size; waited += STEP_MS) {
        usleep(STEP_MS * 1000);
    }
    return syscall(call, fd);
}

int fsync(int fd) { return sync_late(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_late(SYS_fdatasync, fd); }
