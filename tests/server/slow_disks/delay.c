// Preloaded into a node, this delays its syncs. For the files below a directory D, the size of the file D.delay is the delay
// in milliseconds. Removing that file releases the syncs that wait.
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { STEP_MS = 20 };

static int sync_late(long call, int file) {
    char link[32];
    char path[PATH_MAX + sizeof ".delay"] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, PATH_MAX) < 0) return syscall(call, file);

    for (char *slash; (slash = strrchr(path, '/'));) {
        strcpy(slash, ".delay");
        struct stat delay;
        for (long waited = 0; stat(path, &delay) == 0 && waited < delay.st_size; waited += STEP_MS) {
            usleep(STEP_MS * 1000);
        }
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }
