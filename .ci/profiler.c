// The server runs no exit handlers, so the instrumented one writes its profile at SIGHUP.
#include <signal.h>
#include <unistd.h>

void __llvm_profile_initialize(void);
int __llvm_profile_write_file(void);

static void write_profile(int signal) { _exit(__llvm_profile_write_file()); }

__attribute__((constructor)) static void install(void) {
  __llvm_profile_initialize();
  signal(SIGHUP, write_profile);
}
