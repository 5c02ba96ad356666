/* Make a system call of the i386 ABI.  This is built as an i386 program, and as a library for x86-64. */

struct call {
    int number, is_text[3], words[3]; /* A word that is text is an offset in the text. */
    char text[8192];
};

static int enter(int number, int first, int second, int third)
{
    __asm__ volatile("int $0x80" : "+a"(number) : "b"(first), "c"(second), "d"(third) : "memory");
    return number;
}

/* The call must lie in the lowest 2 GiB. */
int make(struct call *call)
{
    for (int i = 0; i < 3; i++)
        call->words[i] += call->is_text[i] ? (int)(long)call->text : 0;
    return enter(call->number, call->words[0], call->words[1], call->words[2]);
}

#ifdef __i386__
enum { EXIT = 1, READ = 3, OPEN = 5, SENDMSG = 370, SOL_SOCKET = 1, SCM_RIGHTS = 1 };

/* Read a call from the socket on stdin, and send back its result, with the descriptor if it has opened one. */
void _start(void)
{
    static struct call call;
    enter(READ, 0, (int)&call, sizeof call);
    int result = make(&call), has_fd = call.number == OPEN && result >= 0;
    int data[] = {(int)&result, sizeof result}, control[] = {sizeof(int[4]), SOL_SOCKET, SCM_RIGHTS, result};
    int message[] = {0, 0, (int)data, 1, (int)control, has_fd ? sizeof control : 0, 0};
    enter(EXIT, enter(SENDMSG, 0, (int)message, 0) < 0, 0, 0);
}
#endif
