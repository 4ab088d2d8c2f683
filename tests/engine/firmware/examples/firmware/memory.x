/* QEMU's board mps2-an386, cut down to a small chip: code that is too large does not link, and too much RAM faults. */
MEMORY
{
  FLASH : ORIGIN = 0x00000000, LENGTH = 200K
  /* Below the other data, so that an overflow leaves the RAM. */
  STACK : ORIGIN = 0x20000000, LENGTH = 10K
  RAM   : ORIGIN = ORIGIN(STACK) + LENGTH(STACK), LENGTH = 40K - LENGTH(STACK)
}

_stack_start = ORIGIN(STACK) + LENGTH(STACK);
_stack_end = ORIGIN(STACK);
/* The heap is the RAM that statics leave. */
_heap_end = ORIGIN(RAM) + LENGTH(RAM);
