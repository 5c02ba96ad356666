/* Usage: awkward_caller MODE FILE GATE
 *
 * Opens FILE, creates GATE.MODE, and waits until GATE exists.  Then it writes in a way that makes the kernel
 * hold a lock of this process, or have a signal for it, while it waits for the mount.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : err(1, "%s: %s", mode, #condition))
#define IS(name) (strcmp(mode, name) == 0)

enum { SMALL = 1 << 16, LARGE = (3 << 19) + SMALL /* two requests, of which neither looks like the last */ };
static const char *mode, *path;
static char data[LARGE] __attribute__((aligned(4096)));
static volatile sig_atomic_t handled;

static void handle(int number) { handled = number; }

static void *look_up(void *unused) {
    for (;;) CHECK(access(path, F_OK) == 0);
}

static void *allocate(void *unused) {
    for (;; usleep(2000)) munmap(mmap(NULL, SMALL, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), SMALL);
}

static void *fill_mapping(int fd) {
    void *pages = mmap(NULL, SMALL, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(pages != MAP_FAILED);
    return memcpy(pages, data, SMALL);
}

static void *map_often(void *fd) {
    for (int turn = 0; turn < 10; turn++) CHECK(munmap(fill_mapping(*(int *)fd), SMALL) == 0);
    return NULL;
}

static void execute(void) { CHECK(execlp("true", "true", NULL) == 0); }

int main(int count, char **words) {
    mode = words[1], path = words[2];
    int appends = IS("append") || IS("direct"), size = appends ? LARGE : SMALL, status;
    for (int at = 0; at < size; at++) data[at] = at % 251;
    int flags = O_RDWR | O_CREAT | O_CLOEXEC | (appends ? O_APPEND : 0) | (IS("direct") ? O_DIRECT : 0);
    char other[4096];
    snprintf(other, sizeof other, "%s.earlier", path);
    int earlier = IS("append") ? open(other, O_WRONLY | O_CREAT | O_CLOEXEC, 0644) : 0, fd = open(path, flags, 0644);
    CHECK(earlier >= 0 && fd >= 0);
    if (IS("threads") || IS("mapped")) CHECK(ftruncate(fd, SMALL) == 0 && fsync(fd) == 0);
    snprintf(other, sizeof other, "%s.%s", words[3], mode);
    CHECK(close(creat(other, 0644)) == 0);
    while (access(words[3], F_OK) != 0) usleep(100000);

    if (IS("threads")) { /* One holds mmap_lock in a page fault, one waits to write it, and others send LOOKUPs. */
        void *(*work[])(void *) = {look_up, look_up, allocate, map_often};
        pthread_t thread;
        for (int each = 0; each < 4; each++) CHECK(pthread_create(&thread, NULL, work[each], &fd) == 0);
        map_often(&fd);
        CHECK(pthread_join(thread, NULL) == 0);
    } else if (IS("mapped")) {
        fill_mapping(fd);
        execute();
    } else if (IS("handled")) {
        CHECK(sigaction(SIGALRM, &(struct sigaction){.sa_handler = handle}, NULL) == 0);
        CHECK(setitimer(ITIMER_REAL, &(struct itimerval){{0, 50000}, {0, 50000}}, NULL) == 0);
        while (!handled) pause();
        CHECK(write(fd, data, size) == size);
    } else if (IS("append")) { /* The child commits the append while its writer closes another file in execve. */
        CHECK(write(earlier, data, 1) == 1);
        /* The count is short if a slow guest pauses between the parts of a hidden program's append. */
        for (int done = 0, count; done < size; done += count) CHECK((count = write(fd, data + done, size - done)) > 0);
        if (fork() != 0) execute();
        usleep(200000);
    } else {
        CHECK(write(fd, data, size) == size);
        if (IS("fork") || IS("direct")) {
            if (fork() == 0) execute();
            CHECK(wait(&status) > 0 && status == 0);
        }
        if (IS("direct")) execute();
    }
    CHECK((appends || fsync(fd) == 0) && close(fd) == 0);
}
