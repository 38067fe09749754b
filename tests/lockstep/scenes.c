// Scenes that Python cannot play. The real kernel and lockstep must give the same output.
#define _GNU_SOURCE
#include <cpuid.h>
#include <linux/aio_abi.h>
#include <linux/fs.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <unistd.h>

void native_aio_writes_and_reads(void) {
  aio_context_t context = 0;
  char text[4] = "", *buffers[] = {"aio", text};
  int file = fileno(tmpfile()), counter = eventfd(0, 0);
  syscall(SYS_io_setup, 1, &context);
  for (int step = 0; step < 2; step++) {
    struct iocb request = {.aio_data = 7, .aio_lio_opcode = step ? IOCB_CMD_PREAD : IOCB_CMD_PWRITE,
                           .aio_fildes = file, .aio_buf = (long)buffers[step], .aio_nbytes = 3, .aio_offset = 5,
                           .aio_rw_flags = RWF_DSYNC, .aio_flags = IOCB_FLAG_RESFD, .aio_resfd = counter}, *list = &request;
    struct io_event event = {};
    eventfd_t count = 0;
    if (syscall(SYS_io_submit, context, 1L, &list) == 1) eventfd_read(counter, &count);
    syscall(SYS_io_getevents, context, 1L, 1L, &event, 0L);
    printf("%lu event: tag %llu, %lld bytes '%s'\n", count, event.data, event.res, text);
  }
}

void one_call_moves_several_datagrams(void) {
  struct sockaddr_in own = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
  int end = socket(AF_INET, SOCK_DGRAM, 0);
  bind(end, &own, sizeof own);
  getsockname(end, &own, &(socklen_t){sizeof own});
  connect(end, &own, sizeof own);
  char text[] = "abc";
  struct iovec parts[] = {{text, 1}, {text + 1, 2}};
  struct mmsghdr messages[] = {{{.msg_iov = parts, .msg_iovlen = 1}}, {{.msg_iov = parts + 1, .msg_iovlen = 1}}};
  int sent = sendmmsg(end, messages, 2, 0);
  text[0] = text[2] = messages[1].msg_len = 0;
  int received = recvmmsg(end, messages, 2, 0, 0);
  printf("%d sent, %d received: '%s', the last with %u bytes\n", sent, received, text, messages[1].msg_len);
}

void handle(int number) {}

void cpuid_keeps_the_handler_and_the_mask(void) {
  volatile unsigned a, b, c, d;
  sigset_t mask;
  struct sigaction action;
  signal(SIGSEGV, handle);
  sigfillset(&mask);
  sigprocmask(SIG_BLOCK, &mask, 0);
  __cpuid(1, a, b, c, d);
  sigaction(SIGSEGV, 0, &action);
  sigprocmask(SIG_BLOCK, 0, &mask);
  printf("handled %d, blocked %d\n", action.sa_handler == handle, sigismember(&mask, SIGSEGV));
}

void *join(void *first) {
  pthread_join((pthread_t)first, 0);
  puts("the first thread has ended");
  return 0;
}

int main(void) {
  native_aio_writes_and_reads();
  one_call_moves_several_datagrams();
  cpuid_keeps_the_handler_and_the_mask();
  pthread_create(&(pthread_t){0}, 0, join, (void *)pthread_self());
  pthread_exit(0);
}
