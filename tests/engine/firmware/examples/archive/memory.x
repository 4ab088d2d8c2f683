/* QEMU's board mps2-an386 with its 16 MiB of PSRAM, which also holds the files. */
MEMORY
{
  FLASH : ORIGIN = 0x00000000, LENGTH = 1M
  /* Below the other data, so that an overflow leaves the RAM. */
  STACK : ORIGIN = 0x21000000, LENGTH = 64K
  RAM   : ORIGIN = ORIGIN(STACK) + LENGTH(STACK), LENGTH = 16M - LENGTH(STACK)
}

_stack_start = ORIGIN(STACK) + LENGTH(STACK);
_stack_end = ORIGIN(STACK);
_heap_end = ORIGIN(RAM) + LENGTH(RAM);
