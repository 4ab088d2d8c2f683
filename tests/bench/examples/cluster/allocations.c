// Preloaded into each process of a cluster. Counts glibc's allocations, `realloc` included, in the first eight bytes
// of the file $NOKV_BENCH_COUNTER, which all processes share.

#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t);
void *__libc_memalign(size_t, size_t);

static uint64_t before_start, *counter = &before_start;

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("NOKV_BENCH_COUNTER");
    int file = path ? open(path, O_RDWR) : -1;
    void *map = mmap(NULL, sizeof *counter, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (map == MAP_FAILED) abort();
    close(file);
    counter = map;
}

static void *counted(void *block) {
    __atomic_fetch_add(counter, 1, __ATOMIC_RELAXED);
    return block;
}

void *malloc(size_t size) { return counted(__libc_malloc(size)); }
void *calloc(size_t count, size_t size) { return counted(__libc_calloc(count, size)); }
void *realloc(void *block, size_t size) { return counted(__libc_realloc(block, size)); }

int posix_memalign(void **block, size_t alignment, size_t size) {
    *block = counted(__libc_memalign(alignment, size));
    return *block ? 0 : ENOMEM;
}
