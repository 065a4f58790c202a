// A disk whose speed changes while a member runs. Preloaded, it delays each sync as the file in SLOW_DISK says.
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// A limit of operations is enforced in slices of this length, as the kernel's block throttle does.
constexpr long SLICE_US = 100'000;

static const volatile struct {
    uint32_t sync_us;
    uint32_t syncs_per_slice;  // 0: no limit
} *disk;

[[gnu::constructor]] static void map_disk(void) {
    int file = open(getenv("SLOW_DISK"), O_RDONLY);
    disk = mmap(nullptr, sizeof *disk, PROT_READ, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED) abort();
    close(file);
}

static void wait_for_disk(void) {
    static atomic_long slice, used;
    while (disk->syncs_per_slice) {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        long now_us = now.tv_sec * 1000000 + now.tv_nsec / 1000;
        if (atomic_exchange(&slice, now_us / SLICE_US) < now_us / SLICE_US) used = 0;
        if (used++ < disk->syncs_per_slice) break;
        usleep(SLICE_US - now_us % SLICE_US);
    }
    usleep(disk->sync_us);
}

int fsync(int file) {
    wait_for_disk();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return syscall(SYS_fdatasync, file);
}
