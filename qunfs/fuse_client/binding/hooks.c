/* Stands between libfuse and pyfuse3, and notes what pyfuse3 does not pass on.  It has no logic: see hooks.py. */

#define _GNU_SOURCE
#define _FILE_OFFSET_BITS 64
#define FUSE_USE_VERSION 35
#include <fuse_lowlevel.h>
#include <link.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum kind { GETLK = 1, SETLK, FLOCK, FALLOCATE, LSEEK, COPY_FILE_RANGE };

static struct current {
    uint64_t serial, thread, uid, gid, flags, mapped, owner;
    uint64_t kind, fh, offset, length, pid, waits, target_fh, target_offset;
    uint64_t locks, armed;
} *current;

static void (*interrupted)(uint64_t serial, uint64_t thread);
static struct fuse_lowlevel_ops pyfuse3;

typedef struct fuse_file_info *info;

static void on_interrupt(fuse_req_t req, void *serial)
{
    interrupted((uintptr_t)serial, fuse_req_ctx(req)->pid);
}

static void note(fuse_req_t req)
{
    current->serial = (uintptr_t)(current->serial + 1);
    current->thread = fuse_req_ctx(req)->pid;
    current->uid = fuse_req_ctx(req)->uid;
    current->gid = fuse_req_ctx(req)->gid;
    fuse_req_interrupt_func(req, on_interrupt, (void *)(uintptr_t)current->serial);
}

/* --- requests that pyfuse3 has a handler for ----------------------------------------------------------------------- */

#define LIST(...) __VA_ARGS__
#define KNOWN(X) \
    X(lookup, (const char *name), (name), ) \
    X(getattr, (info fi), (fi), ) \
    X(setattr, (struct stat *attr, int to_set, info fi), (attr, to_set, fi), attr->st_nlink = to_set) \
    X(mknod, (const char *name, mode_t mode, dev_t rdev), (name, mode, rdev), ) \
    X(mkdir, (const char *name, mode_t mode), (name, mode), ) \
    X(unlink, (const char *name), (name), ) \
    X(rmdir, (const char *name), (name), ) \
    X(rename, (const char *name, fuse_ino_t to, const char *as, unsigned flags), (name, to, as, flags), ) \
    X(link, (fuse_ino_t to, const char *as), (to, as), ) \
    X(create, (const char *name, mode_t mode, info fi), (name, mode, fi), ) \
    X(open, (info fi), (fi), ) \
    X(read, (size_t size, off_t offset, info fi), (size, offset, fi), ) \
    X(write_buf, (struct fuse_bufvec *data, off_t offset, info fi), (data, offset, fi), \
      current->flags = fi->flags; current->mapped = fi->writepage) \
    X(flush, (info fi), (fi), current->owner = fi->lock_owner) \
    X(fsync, (int datasync, info fi), (datasync, fi), ) \
    X(readdirplus, (size_t size, off_t offset, info fi), (size, offset, fi), ) \
    X(fsyncdir, (int datasync, info fi), (datasync, fi), ) \
    X(getxattr, (const char *name, size_t size), (name, size), ) \
    X(listxattr, (size_t size), (size), ) \
    X(removexattr, (const char *name), (name), ) \
    /* Given a flag, pyfuse3 would look for the attribute first, and another mount could come between. */ \
    X(setxattr, (const char *name, const char *value, size_t size, int flags), (name, value, size, 0), \
      current->flags = flags)

#define DEFINE(name, parameters, arguments, more) \
    static void on_##name(fuse_req_t req, fuse_ino_t ino, LIST parameters) \
    { \
        note(req); \
        more; \
        pyfuse3.name(req, ino, LIST arguments); \
    }
KNOWN(DEFINE)

/* The kernel may refuse an open with O_TRUNC after its OPEN, so it is to truncate by a SETATTR of its own. */
static void on_init(void *data, struct fuse_conn_info *connection)
{
    connection->want &= ~FUSE_CAP_ATOMIC_O_TRUNC;
    pyfuse3.init(data, connection);
}

static void on_readlink(fuse_req_t req, fuse_ino_t ino)
{
    note(req);
    pyfuse3.readlink(req, ino);
}

static void on_symlink(fuse_req_t req, const char *target, fuse_ino_t ino, const char *name)
{
    note(req);
    pyfuse3.symlink(req, target, ino, name);
}

/* --- the others: each becomes a GETXATTR of the empty name, whose value is the body of the answer ------------------- */

#define ANSWER_BYTES_MAX 64

static void pass_on(fuse_req_t req, fuse_ino_t ino, info fi, enum kind kind, int flags, off_t offset, off_t length)
{
    current->kind = kind;
    current->fh = fi->fh;
    current->owner = fi->lock_owner;
    current->flags = flags;
    current->offset = offset;
    current->length = length;
    on_getxattr(req, ino, "", ANSWER_BYTES_MAX);
}

static void on_getlk(fuse_req_t req, fuse_ino_t ino, info fi, struct flock *lock)
{
    current->pid = lock->l_pid;
    current->waits = 0;
    pass_on(req, ino, fi, GETLK, lock->l_type, lock->l_start, lock->l_len);
}

static void on_setlk(fuse_req_t req, fuse_ino_t ino, info fi, struct flock *lock, int waits)
{
    current->pid = lock->l_pid;
    current->waits = waits;
    pass_on(req, ino, fi, SETLK, lock->l_type, lock->l_start, lock->l_len);
}

static void on_flock(fuse_req_t req, fuse_ino_t ino, info fi, int operation)
{
    pass_on(req, ino, fi, FLOCK, operation, 0, 0);
}

static void on_fallocate(fuse_req_t req, fuse_ino_t ino, int mode, off_t offset, off_t length, info fi)
{
    pass_on(req, ino, fi, FALLOCATE, mode, offset, length);
}

static void on_lseek(fuse_req_t req, fuse_ino_t ino, off_t offset, int whence, info fi)
{
    pass_on(req, ino, fi, LSEEK, whence, offset, 0);
}

static void on_copy_file_range(fuse_req_t req, fuse_ino_t ino, off_t offset, info fi, fuse_ino_t target,
                               off_t target_offset, info target_fi, size_t length, int flags)
{
    (void)target;
    current->target_fh = target_fi->fh;
    current->target_offset = target_offset;
    pass_on(req, ino, fi, COPY_FILE_RANGE, flags, offset, length);
}

/* --- getting between the two --------------------------------------------------------------------------------------- */

static struct fuse_session *new_session(struct fuse_args *args, const struct fuse_lowlevel_ops *theirs, size_t size,
                                        void *data)
{
    struct fuse_lowlevel_ops ours = {0};
    memcpy(&ours, theirs, size < sizeof ours ? size : sizeof ours);
    if (current->armed) {
        current->armed = 0;
        pyfuse3 = ours;
#define SET(name, ...) ours.name = on_##name;
        KNOWN(SET)
        SET(init) SET(readlink) SET(symlink) SET(fallocate) SET(lseek) SET(copy_file_range)
        if (current->locks) {
            SET(getlk) SET(setlk) SET(flock)
        }
    }
    return fuse_session_new(args, &ours, sizeof ours, data);
}

/* What the macro fuse_session_new calls since libfuse 3.17. */
static struct fuse_session *new_versioned_session(struct fuse_args *args, const struct fuse_lowlevel_ops *theirs,
                                                  size_t size, void *version, void *data)
{
    (void)version;
    return new_session(args, theirs, size, data);
}

#if __SIZEOF_POINTER__ == 8
#define SYMBOL_OF ELF64_R_SYM
#else
#define SYMBOL_OF ELF32_R_SYM
#endif

/* Has one loaded library call the two above in place of libfuse's, by changing its table of imported addresses. */
static int redirect(struct dl_phdr_info *library, size_t size, void *path)
{
    uintptr_t base = library->dlpi_addr, page = sysconf(_SC_PAGESIZE), sealed = 0, sealed_end = 0, tags[DT_NUM] = {0};
    (void)size;
    if (strcmp(library->dlpi_name, path))
        return 0;
    for (const ElfW(Phdr) *part = library->dlpi_phdr; part < library->dlpi_phdr + library->dlpi_phnum; part++) {
        if (part->p_type == PT_GNU_RELRO) {
            sealed = (base + part->p_vaddr) & -page;
            sealed_end = (base + part->p_vaddr + part->p_memsz) & -page;
        }
        if (part->p_type == PT_DYNAMIC)
            for (const ElfW(Dyn) *entry = (void *)(base + part->p_vaddr); entry->d_tag != DT_NULL; entry++)
                if (entry->d_tag < DT_NUM)
                    tags[entry->d_tag] = entry->d_un.d_val;
    }
#define ADDRESS(tag) (tags[tag] < base ? base + tags[tag] : tags[tag]) /* some loaders have added the base */
    const ElfW(Sym) *symbols = (void *)ADDRESS(DT_SYMTAB);
    const uintptr_t tables[][3] = {
        {ADDRESS(DT_JMPREL), tags[DT_PLTRELSZ], tags[DT_PLTREL] == DT_RELA ? sizeof(ElfW(Rela)) : sizeof(ElfW(Rel))},
        {ADDRESS(DT_RELA), tags[DT_RELASZ], sizeof(ElfW(Rela))},
        {ADDRESS(DT_REL), tags[DT_RELSZ], sizeof(ElfW(Rel))},
    };
    if (mprotect((void *)sealed, sealed_end - sealed, PROT_READ | PROT_WRITE))
        return 1;
    for (size_t table = 0; table < sizeof tables / sizeof *tables; table++)
        for (uintptr_t at = 0; at < tables[table][1]; at += tables[table][2]) {
            const ElfW(Rel) *relocation = (void *)(tables[table][0] + at);
            const char *name = (char *)ADDRESS(DT_STRTAB) + symbols[SYMBOL_OF(relocation->r_info)].st_name;
            if (!strcmp(name, "fuse_session_new"))
                *(void **)(base + relocation->r_offset) = new_session;
            if (!strcmp(name, "fuse_session_new_versioned"))
                *(void **)(base + relocation->r_offset) = new_versioned_session;
        }
    mprotect((void *)sealed, sealed_end - sealed, PROT_READ);
    return 1;
}

void qunfs_hook(char *path_of_pyfuse3, struct current *notes, void (*tell)(uint64_t, uint64_t))
{
    current = notes;
    interrupted = tell;
    dl_iterate_phdr(redirect, path_of_pyfuse3);
}
