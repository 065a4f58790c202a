// Counts a member's allocations and copied bytes into the file counters/PID, for `quorate bench
// --count`, which compiles and preloads it.
//
// memcpy and memmove come from the C library, so they are interposed by name. mimalloc is linked
// statically, but on x86-64 rustc calls C functions through the global offset table. Its slots for
// mimalloc are found by the program's symbols and relocations, and pointed at the wrappers below.
// A program without mimalloc's symbols gets no file: Go, for one, copies without the C library.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <link.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

// Not from <string.h>, which may define memcpy inline.
int strcmp(const char *, const char *);

// Threads count in different cache lines, so that counting hardly changes how requests are batched.
#define SHARDS 64
struct shard {
    uint64_t allocations, copied_bytes, padding[6];
};

static struct shard *shards;
static unsigned threads;
static __thread struct shard *own __attribute__((tls_model("initial-exec")));

#define ADD(counter, amount) __atomic_fetch_add(&(counter), amount, __ATOMIC_RELAXED)

static struct shard *shard(void) {
    if (!own) own = &shards[ADD(threads, 1) % SHARDS];
    return own;
}

// Serves other libraries' constructors, which may run before this one's.
static void *early_move(void *to, const void *from, size_t bytes) {
    volatile char *target = to;
    const char *source = from;
    for (size_t done = 0; done < bytes; done++) {
        size_t at = (uintptr_t)to < (uintptr_t)from ? done : bytes - 1 - done;
        target[at] = source[at];
    }
    return to;
}

static void *(*real_move)(void *, const void *, size_t) = early_move;

void *memmove(void *to, const void *from, size_t bytes) {
    if (shards) ADD(shard()->copied_bytes, bytes);
    return real_move(to, from, bytes);
}

void *memcpy(void *, const void *, size_t) __attribute__((alias("memmove")));

// The functions that Rust's allocator calls. None has more than three arguments, all in registers.
typedef void *allocator(uintptr_t, uintptr_t, uintptr_t);
#define EACH_ALLOCATOR(X)                                                      \
    X(mi_malloc_aligned) X(mi_malloc) X(mi_wmalloc_small) X(mi_zalloc_aligned) \
    X(mi_zalloc) X(mi_wzalloc_small) X(mi_realloc_aligned) X(mi_realloc)
#define NUMBER(kind) kind,
#define NAME(kind) #kind,
#define COUNTED(kind) counted_##kind,
enum { EACH_ALLOCATOR(NUMBER) ALLOCATORS };
static const char *const names[] = {EACH_ALLOCATOR(NAME)};
static allocator *real[ALLOCATORS];

#define WRAPPER(kind)                                                    \
    static void *counted_##kind(uintptr_t a, uintptr_t b, uintptr_t c) { \
        ADD(shard()->allocations, 1);                                    \
        return real[kind](a, b, c);                                      \
    }
EACH_ALLOCATOR(WRAPPER)
static allocator *const wrappers[] = {EACH_ALLOCATOR(COUNTED)};

// The first object is the program.
static int note_base(struct dl_phdr_info *object, size_t size, void *base) {
    (void)size;
    *(uintptr_t *)base = object->dlpi_addr;
    return 1;
}

static const Elf64_Shdr *sections(const char *program) {
    return (const void *)(program + ((const Elf64_Ehdr *)program)->e_shoff);
}

static void find_allocators(const char *program, const Elf64_Shdr *section, uintptr_t base) {
    const Elf64_Sym *symbols = (const void *)(program + section->sh_offset);
    const char *strings = program + sections(program)[section->sh_link].sh_offset;
    for (size_t at = 0; at < section->sh_size / sizeof *symbols; at++)
        for (int kind = 0; kind < ALLOCATORS; kind++)
            if (!strcmp(strings + symbols[at].st_name, names[kind]))
                real[kind] = (allocator *)(base + symbols[at].st_value);
}

static void redirect_allocators(const char *program, const Elf64_Shdr *section, uintptr_t base) {
    const Elf64_Rela *relocations = (const void *)(program + section->sh_offset);
    uintptr_t page = sysconf(_SC_PAGESIZE);
    for (size_t at = 0; at < section->sh_size / sizeof *relocations; at++) {
        if (ELF64_R_TYPE(relocations[at].r_info) != R_X86_64_RELATIVE) continue;
        uintptr_t slot = base + relocations[at].r_offset;
        for (int kind = 0; kind < ALLOCATORS; kind++)
            if (base + relocations[at].r_addend == (uintptr_t)real[kind] &&
                !mprotect((void *)(slot & -page), page, PROT_READ | PROT_WRITE))
                *(allocator **)slot = wrappers[kind];
    }
}

static void open_shards(void) {
    char path[32];
    snprintf(path, sizeof path, "counters/%d", getpid());
    size_t bytes = SHARDS * sizeof *shards;
    int file = open(path, O_RDWR | O_CREAT | O_TRUNC, 0600);
    if (file < 0) return;
    if (!posix_fallocate(file, 0, bytes)) {
        void *mapped = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        if (mapped != MAP_FAILED) shards = mapped;
    }
    close(file);
}

__attribute__((constructor)) static void begin(void) {
    real_move = dlsym(RTLD_NEXT, "memmove");
    int file = open("/proc/self/exe", O_RDONLY);
    if (file < 0) return;
    size_t bytes = lseek(file, 0, SEEK_END);
    const char *program = mmap(NULL, bytes, PROT_READ, MAP_PRIVATE, file, 0);
    close(file);
    if (program == MAP_FAILED) return;

    uintptr_t base = 0;
    dl_iterate_phdr(note_base, &base);
    int count = sizeof base == 8 ? ((const Elf64_Ehdr *)program)->e_shnum : 0;
    const Elf64_Shdr *first = sections(program), *end = first + count;
    for (const Elf64_Shdr *section = first; section < end; section++)
        if (section->sh_type == SHT_SYMTAB) find_allocators(program, section, base);
    if (real[mi_malloc_aligned]) open_shards();
    for (const Elf64_Shdr *section = first; shards && section < end; section++)
        if (section->sh_type == SHT_RELA) redirect_allocators(program, section, base);
    munmap((void *)program, bytes);
}
