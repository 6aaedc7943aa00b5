// Preloaded, this makes a program see the CPU features of a Raspberry Pi 3 or 4.
#include <sys/auxv.h>

unsigned long __getauxval(unsigned long type);

unsigned long getauxval(unsigned long type) {
  return type == AT_HWCAP ? HWCAP_FP | HWCAP_ASIMD | HWCAP_CRC32 : __getauxval(type);
}
